# SPDX-License-Identifier: Apache-2.0
"""The usual mistakes with transactions get one warning, and correct programs that look similar get none."""

import copy
from contextlib import suppress
from functools import partial

import pytest

from dthreading import Conflict, Dict, Event, Transaction, asyncio
from dthreading._client.containers import missing_keys
from dthreading._client.process import notices
from dthreading.queue import Queue

pytestmark = pytest.mark.usefixtures("late_group", "_quiet_names")

ATTEMPTS = range(3 * missing_keys.REPETITIONS_BEFORE_WARNING)


@pytest.fixture
def data(monkeypatch):
    monkeypatch.setattr(notices, "_logged", set())
    monkeypatch.setattr(missing_keys, "watched", {})
    return Dict(name="data", n=0, pair=(1, []), row={1: []})


def retry(steps):
    for _ in ATTEMPTS:
        with suppress(Conflict), Transaction() as t:
            steps(t)


@pytest.mark.parametrize(
    "change", [lambda d: d.set("n", 1), lambda d: d["row"][1].append(1), lambda d: Queue(name="out").put(1)]
)
def test_direct_change_without_steps_is_logged_once(data, caplog, change):
    retry(lambda t: change(data))
    assert caplog.text.count("has no steps") == 1


def test_direct_change_of_coroutine_is_logged_although_job_is_finished(data, caplog):
    async def work():
        jobs = asyncio.Queue(name="jobs")
        await jobs.put(1)
        async with jobs.task(), Transaction(finish=jobs):
            await asyncio.Dict(name="data").increment("n")

    asyncio.run(work())
    assert "has no steps" in caplog.text


def test_changes_that_are_not_mistaken_for_steps_are_silent(data, caplog, background):
    with Transaction():
        data.get("n"), Event(name="event").set()
        background(data.increment, "n").result()
        with Transaction() as t:
            t.expect(data, "pair", data["pair"])
            data["row"][1].append(1)
    assert not caplog.text


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("default", [None, 100])
def test_expecting_default_of_get_is_logged_once(data, caplog, default):
    retry(lambda t: [t.expect(data, key, data.get(key, default)) for key in "ab"])
    assert caplog.text.count("expect_missing") == 1


@pytest.mark.parametrize(("base", "finish"), [(Dict, int), (asyncio.Dict, asyncio.run)])
def test_expecting_result_of_missing_method_is_logged_once(data, caplog, base, finish):
    class Counts(base):
        def __missing__(self, key):
            return 0

    counts = Counts(name="counts")
    retry(lambda t: t.expect(counts, "key", finish(counts["key"])))
    assert caplog.text.count("expect_missing") == 1


def test_waiting_for_key_is_silent(data, caplog):
    retry(lambda t: t.expect(data, "key", "ready"))
    assert not caplog.text


@pytest.mark.filterwarnings("error")
def test_waiting_for_key_and_reading_it_is_no_error(data):
    retry(lambda t: (data.get("key"), t.expect(data, "key", "ready"), t.set(data, "key", "taken")))


@pytest.mark.filterwarnings("error")
def test_polling_for_entry_to_remove_is_no_error(data):
    retry(lambda t: (t.expect(data, "key", data.get("key")), t.discard(data, "key")))


def test_expecting_substitute_for_default_is_logged_once(data, caplog):
    retry(lambda t: t.expect(data, "key", data.get("key") or 0))
    assert caplog.text.count("expect_missing") == 1


def test_losing_every_race_for_key_is_silent(data, caplog):
    def lose_race(t):
        data["key"] = data.get("key", 1)
        t.expect(data, "key", data.get("key"))
        del data["key"]

    retry(lose_race)
    assert not caplog.text


@pytest.mark.parametrize(("key", "shallow_copy"), [("pair", tuple), ("row", dict)])
def test_edit_inside_expected_value_warns(data, key, shallow_copy):
    def add_tea(t):
        value = shallow_copy(data[key])
        t.expect(data, key, value), value[1].append("tea")

    with pytest.warns(RuntimeWarning, match="deepcopy"):
        retry(add_tea)


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("rival", [lambda d: d.increment("n"), lambda d: d["row"][1].append("rum")])
def test_conflict_with_rival_after_edit_is_no_error(data, background, rival):
    def lose_race(t):
        data["row"][1].append("attempt")
        t.expect(data, "row", copy.deepcopy(data["row"])), t.expect(data, "n", data["n"])
        background(rival, data).result()

    retry(lose_race)


@pytest.mark.filterwarnings("error")
def test_edit_that_conflicts_only_once_is_no_error(data):
    def count(field, t):
        t.expect(data, "row", copy.deepcopy(data["row"]))
        t.increment(data, "n", data["row"].setdefault(field, 1))

    for field in "ab":
        retry(partial(count, field))
    assert data["n"] == 2 * (len(ATTEMPTS) - 1)


def test_edit_before_expectation_is_logged(data, caplog):
    value = data["pair"]
    with Transaction() as t:
        value[1].append("tea"), t.expect(data, "pair", value)
    assert "deepcopy" in caplog.text


def test_edit_of_deep_copy_or_by_other_thread_is_silent(data, caplog, recwarn, background):
    value = data["pair"]
    with suppress(Conflict), Transaction() as t:
        t.expect(data, "pair", value)
        copy.deepcopy(value)[1].append("tea")
        background(value[1].append, "rum").result()
    assert (data["pair"], caplog.text, list(recwarn)) == ((1, ["rum"]), "", [])
