# SPDX-License-Identifier: Apache-2.0
"""The usual mistakes with transactions get an error or one warning, and correct programs that look similar do not."""

import copy
import pickle
from contextlib import ExitStack, closing, suppress
from functools import partial

import pytest

from dthreading import Conflict, Dict, Event, List, Namespace, Set, Transaction, Value, asyncio
from dthreading._client.containers import mappings
from dthreading._client.containers.base import PICKLED_INITIAL_BYTES_MAX
from dthreading._client.process import logger
from dthreading.queue import Queue
from dthreading.wire.limits import ITEM_BYTES_MAX

pytestmark = pytest.mark.usefixtures("late_group", "_quiet_names")

ATTEMPTS = range(3 * mappings.REPETITIONS_BEFORE_WARNING)


@pytest.fixture
def data(monkeypatch):
    monkeypatch.setattr(logger, "_logged", set())
    monkeypatch.setattr(mappings, "watched_keys", {})
    return Dict(name="data", n=0, pair=(1, []), row={1: []})


def retry(steps):
    for _ in ATTEMPTS:
        with suppress(Conflict), Transaction() as t:
            steps(t)


DIRECT_CHANGES = [
    "data['n'] += 1",
    "data['row'][1].append(1)",
    "data['pair'][1].extend([1])",
    "data.change('n', lambda n: n + 1)",
    "data.update(n=1)",
    "del data['n']",
    "[data.pop(key) for key in data]",
    "data['large'] = bytes(ITEM_BYTES_MAX + 1)",
    "log.append(1)",
    "seen |= {1}",
    "hits.value = 1",
    "options.debug = True",
    "out.put(1)",
    "out.put_many([1, 2])",
]


@pytest.mark.parametrize("statement", DIRECT_CHANGES)
def test_direct_change_is_refused_and_changes_nothing(data, statement):
    names = {"Transaction": Transaction, "ITEM_BYTES_MAX": ITEM_BYTES_MAX, "data": data, "out": Queue(name="out")}
    names |= {"log": List(name="log"), "seen": Set(name="seen"), "hits": Value(0, name="hits")}
    names |= {"options": Namespace(name="options")}

    def state():
        shown = [str(names[name]) for name in ("data", "log", "seen", "options")]
        return shown, names["hits"].value, names["out"].qsize()

    before = state()
    with pytest.raises(RuntimeError, match=r"was not changed.*t\.set\(\)"):
        exec(f"with Transaction() as t:\n    t.set(data, 'step', 1)\n    {statement}", names)
    assert state() == before
    exec(statement, names)
    assert state() != before


@pytest.mark.parametrize("way", ["increment", "put", "put_nowait", "put_many"])
def test_direct_change_of_coroutine_is_refused(data, way):
    async def work():
        jobs = asyncio.Queue(name="jobs")
        with pytest.raises(RuntimeError, match="was not changed"):  # noqa: PT012 - the write must be in the block
            async with Transaction():
                if way == "increment":
                    await asyncio.Dict(name="data").increment("n")
                elif way == "put_nowait":
                    jobs.put_nowait(1)
                else:
                    await getattr(jobs, way)([1])

    asyncio.run(work())
    assert (data["n"], Queue(name="jobs").qsize()) == (0, 0)


def test_direct_change_is_refused_under_an_exit_stack_and_beside_the_transaction_of_a_generator(data):
    def suspended():
        with Transaction():
            yield

    with pytest.raises(RuntimeError, match="was not changed"), ExitStack() as stack:  # noqa: PT012 - likewise
        stack.enter_context(Transaction())
        stack.enter_context(closing(generator := suspended()))
        next(generator)
        data["n"] = 1
    assert data["n"] == 0


def test_changes_that_are_not_mistaken_for_steps_go_ahead(data, caplog, background):
    def count():
        data["n"] += 1

    private, lines = Queue(), []
    private.put("earlier")
    data["row"]["lines"] = lines
    lines.append("earlier")
    with Transaction() as t:
        data.get("n"), Event(name="event").set()
        background(data.increment, "n").result()
        count()
        t.put(private, "step")
        large = List(range(PICKLED_INITIAL_BYTES_MAX))
    assert (data["n"], data.copy()["row"]["lines"], len(large)) == (2, ["earlier"], PICKLED_INITIAL_BYTES_MAX)
    assert (private.get(), private.get(), caplog.text) == ("earlier", "step", "")


def test_private_queue_may_move_inside_a_block(data):
    private = Queue()
    private.put("earlier")
    with Transaction():
        copied = pickle.loads(pickle.dumps(private))
    assert copied.get_nowait() == "earlier"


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
    def add_tea():
        value[1].append("tea")

    value = data["pair"]
    with Transaction() as t:
        add_tea(), t.expect(data, "pair", value)
    assert "deepcopy" in caplog.text


def test_edit_of_deep_copy_or_by_other_thread_is_silent(data, caplog, recwarn, background):
    value = data["pair"]
    with suppress(Conflict), Transaction() as t:
        t.expect(data, "pair", value)
        copy.deepcopy(value)[1].append("tea")
        background(value[1].append, "rum").result()
    assert (data["pair"], caplog.text, list(recwarn)) == ((1, ["rum"]), "", [])
