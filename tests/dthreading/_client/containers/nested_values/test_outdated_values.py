# SPDX-License-Identifier: Apache-2.0
"""A nested change that only adds is first tried on the process's copy, and has the same result if that is outdated."""

import types

import pytest

from dthreading import Dict, List
from dthreading._client.containers import operations
from dthreading._client.containers.nested_values import lost_changes
from dthreading._client.containers.nested_values.nodes import MethodCall


class Once:
    """An iterable that works once, and is no iterator."""

    def __init__(self, *items):
        self.items = iter(items)

    def __iter__(self):
        yield from self.items


def job():
    return {"n": 0, "log": [1], "tags": {1, 2}}


@pytest.mark.parametrize(
    ("statement", "operations"),
    [
        ("x['n'] = 1", ["store"]),
        ("x.update(n=1)", ["store"]),
        ("x['log'].append(2)", ["store"]),
        ("x['log'].extend([2])", ["store"]),
        ("x['tags'].add(3)", ["store"]),
        ("x['n'] = 0", ["entry"]),
        ("x['log'][0] = 2", ["entry", "store"]),
        ("x['log'].pop()", ["entry", "store"]),
        ("x.setdefault('m', 1)", ["entry", "store"]),
    ],
)
def test_only_change_that_adds_needs_no_second_read(calls, statement, operations):
    shared = Dict(job=job())
    held = shared["job"]
    calls.clear()
    exec(statement, {"x": held})
    assert calls == operations


@pytest.mark.parametrize(("value", "operations"), [(2, ["store", "store"]), (0, ["entry", "store"])])
def test_change_of_outdated_value_is_made_on_the_present_one(other, calls, value, operations):
    """Assigning 0 would not change the outdated value."""
    shared = Dict(job={"n": 0}, name="d")
    held = shared["job"]
    with other:
        Dict(name="d")["job"].update(n=1, m=1)
    calls.clear()
    held["n"] = value
    assert calls == operations
    assert shared.copy() == {"job": {"n": value, "m": 1}}
    calls.clear()
    held["n"] = 3
    assert calls == ["entry", "store"]


def test_change_of_outdated_element_follows_it_in_its_list(other):
    shared = List([{"n": 0}], name="l")
    held = shared[0]
    with other:
        List(name="l").insert(0, {"n": 5})
        List(name="l")[1]["m"] = 1
    held["n"] = 1
    assert list(shared) == [{"n": 5}, {"n": 1, "m": 1}]


def test_change_after_interrupted_write_reads_first(calls, between):
    shared = Dict(log=[])
    log = shared["log"]

    def interrupt():
        raise KeyboardInterrupt

    between("store", interrupt)
    with pytest.raises(KeyboardInterrupt):
        log.append(1)
    calls.clear()
    log.append(2)
    assert calls == ["entry", "store"]
    assert shared["log"] == [1, 2]


def test_change_that_only_exceeds_a_limit_on_the_outdated_value_succeeds(other, monkeypatch):
    shared = Dict(log=[bytes(600)], name="d")
    log = shared["log"]
    with other:
        Dict(name="d")["log"].clear()
    monkeypatch.setattr(operations, "ITEM_BYTES_MAX", 1000)
    monkeypatch.setattr(operations, "LARGE_ITEM_BYTES_MAX", 1000)
    log.append(b"x" * 600)
    assert shared["log"] == [b"x" * 600]


def test_lost_change_of_an_instance_in_outdated_value_still_warns(other):
    shared = Dict(job={"step": types.SimpleNamespace(done=False)}, name="d")
    held = shared["job"]
    with other:
        Dict(name="d")["job"]["m"] = 1
    held["step"].done = True

    def change():
        held["n"] = 1
        lost_changes.check(exiting=True)

    with pytest.warns(RuntimeWarning, match="changed and never stored"):
        change()


ONE_SHOT_CHANGES = [
    "x['log'].extend(Once(2, 3))",
    "x['log'].__iadd__(Once(2, 3))",
    "x['log'][:0] = Once(2, 3)",
    "x['tags'].update([3], Once(4))",
    "x['tags'].difference_update(Once(1))",
    "x['tags'].intersection_update(Once(1))",
    "x['tags'].symmetric_difference_update(Once(1, 3))",
    "x.update(Once(('a', 1)), b=2)",
    "x.update([iter(('a', 1))])",
    "x |= Once(('a', 1))",
]


@pytest.mark.parametrize("statement", ONE_SHOT_CHANGES)
def test_iterable_that_works_once_survives_conflicts(other, between, statement):
    shared = Dict(job=job(), name="d")
    held = shared["job"]

    def rival():
        with other:
            Dict(name="d").change("job", lambda value: value | {"n": value["n"] + 1})

    with other:
        Dict(name="d")["job"]["n"] = 1
    held["m"] = 1  # it sees the other writer, and reads first from now on
    between("entry", rival)
    expected = job() | {"n": 2, "m": 1}
    for value in (held, expected):
        exec(statement, {"x": value, "Once": Once})
    assert shared["job"] == expected


@pytest.mark.parametrize("statement", ONE_SHOT_CHANGES[:7])
def test_iterable_that_works_once_changes_an_inserted_object(statement):
    shared = Dict(job={})
    held, inserted, expected = shared["job"], job(), job()
    held.update(inserted)
    for value in (held, expected):
        exec(statement, {"x": value, "Once": Once})
    assert shared["job"] == inserted == expected


class Counted(Once):
    """Its length is found by iterating, which uses it up."""

    def __len__(self):
        return sum(1 for _ in self)


@pytest.mark.parametrize("statement", ["x['log'][:0] = Counted(2, 3)", "x['tags'].update(Counted(3, 4))"])
def test_iterable_is_not_asked_for_a_length_that_plain_objects_ignore(statement):
    shared, expected = Dict(job=job()), job()
    for value in (shared["job"], expected):
        exec(statement, {"x": value, "Counted": Counted})
    assert shared["job"] == expected != job()


class Indexed:
    """Iterable only through `__getitem__`, and only once."""

    def __init__(self, *items):
        self._items = list(items)

    def __getitem__(self, _index):
        return self._items.pop(0)


def test_iterable_without_iter_gives_its_items_to_each_attempt():
    call, attempts = MethodCall.repeatable(list, "extend", (Indexed(2, 3),), {}), [[], []]
    for log in attempts:
        call.apply(log)
    assert attempts == [[2, 3], [2, 3]]
