# SPDX-License-Identifier: Apache-2.0
"""Replicated subclasses of dict, list, set and deque: what their proxies offer, and how their items are protected."""

import asyncio
import copy
import heapq
import inspect
import json
import pickle
import threading
import warnings
from collections import Counter, OrderedDict, UserDict, defaultdict, deque
from dataclasses import dataclass, field
from functools import cached_property
from typing import Generic, TypeVar

import pytest
from sortedcontainers import SortedDict

from dthreading.coordination import follow
from dthreading.errors import NotPlain
from dthreading.objects import awaited, named, private, replicated, reset, returned_copies, when, within
from dthreading.objects.bundling.bundler import pack
from tests.dthreading.objects.container_helpers import restart_workers

T = TypeVar("T")


@dataclass
class Job:
    number: int
    is_done: bool = field(default=False, compare=False)

    @cached_property
    def title(self):
        return f"job {self.number}"


@replicated
class Table(dict[str, T], Generic[T]):  # noqa: UP046 - users still write this
    def finish(self, job: Job):
        job.items = []  # an attribute of another object must not hide `dict.items`

    def add_ring(self, key):
        self[key] = job = Job(0)
        job.next = job


@replicated
class Lower(Table):
    def __setitem__(self, key, value):
        super().__setitem__(key.lower(), value)


@replicated
class Jobs(dict[int, Job]): ...


@replicated
class Batches(dict[int, "list[Job] | None"]): ...


@replicated
class Rows(list):
    def add(self, row):
        self.append(row)

    @when(lambda self: self)
    def take(self):
        return self.pop()


@replicated
class Tags(set): ...


@replicated
class Fifo(deque):
    put = deque.append
    get = deque.popleft


@replicated
class Line(Fifo): ...


@replicated
class Votes(Counter): ...


@replicated
class Poll(Votes):
    def count(self, other: Poll):
        return type(other) is type(self) and other.total()


@replicated
class Tree(dict):
    def __missing__(self, key):
        node = self[key] = type(self)()
        return node


@replicated
class Settings(dict):
    def __init__(self, **values):
        super().__init__(values)
        self.__dict__ = self


@replicated
class Groups(defaultdict):
    def __init__(self):
        super().__init__(lambda: [0])


@replicated
class Multi(dict):
    """Keeps a list for each key, and shows its first element."""

    def __getitem__(self, key):
        return super().__getitem__(key)[0]

    def __iter__(self):
        return super().__iter__()

    def copy(self):
        return type(self)(dict.items(self))


@replicated
class Headers(dict):
    def get(self, key, default=None):
        return super().get(key.lower(), default)

    def pop(self, key, *default):
        return super().pop(key.lower(), *default)


@replicated
class Recent(OrderedDict): ...


@replicated
class Prices(SortedDict): ...


@replicated
class Wrapped(UserDict): ...


@replicated
class Memo(dict):
    def get(self, key, default=None):
        return self.setdefault(key, default)


class Cached:
    """Leaves its cache out of the state."""

    def __init__(self, label):
        super().__init__()
        self.label, self.cache = label, "warm"

    def __getstate__(self):
        return [self.label]

    def __setstate__(self, state):
        (self.label,) = state
        self.cache = f"cold with {len(self)}"


@replicated
class CachedTags(Cached, set): ...


@replicated
class CachedCounter(Cached, Counter): ...


@replicated
class CachedPrices(Cached, SortedDict): ...


pytestmark = pytest.mark.usefixtures("group")


def test_proxy_has_no_storage_that_c_code_could_reach():
    table, rows = private(Table, a=2), private(Rows, [1])
    for use in (lambda: json.dumps(table), lambda: dict.update(table, b=1), lambda: heapq.heappush(rows, 0)):
        with pytest.raises(TypeError):
            use()
    assert (json.dumps(table.copy()), {**table}, Counter(table)) == ('{"a": 2}', {"a": 2}, {"a": 2})
    assert (str(table), list(table.items())) == ("{'a': 2}", [("a", 2)])


def test_proxies_compare_by_contents_and_pickle_as_proxies():
    first, second = private(Table, a=1), private(Table, a=1)
    assert first == second == {"a": 1}
    assert first != object()
    pickle.loads(pickle.dumps(second))["b"] = 2
    assert first != second
    with pytest.raises(TypeError, match="unhashable"):
        hash(first)


def test_proxy_compares_with_view_as_plain_container_does():
    keys = {"a": 1}.keys()
    assert private(Tags, "a") == keys
    assert private(Rows, "a") != keys
    assert private(Rows, "a") != iter("a")


def test_copies_are_local():
    table = private(Table, a=[1])
    shallow, deep = copy.copy(table), copy.deepcopy(table)
    shallow["b"] = 2
    deep["a"].append(2)
    assert (table, deep) == ({"a": [1]}, {"a": [1, 2]})


def test_copy_of_subclass_has_items_that_its_overrides_hide():
    multi = private(Multi, a=[1, 2])
    assert (multi["a"], dict.get(multi.copy(), "a")) == (1, [1, 2])
    assert multi == multi.copy()


def test_copy_of_subclass_of_replicated_container_is_local():
    line, poll = private(Line, "ab", 2), private(Poll, "aab")
    copied = line.copy()
    copied.append("c")
    assert (list(copied), list(line)) == (["b", "c"], ["a", "b"])
    assert copy.deepcopy(poll) == {"a": 2, "b": 1}
    assert poll.count(poll.copy()) == 3


@pytest.mark.parametrize(("cls", "item"), [(Jobs, Job(1)), (Batches, [Job(1)])])
def test_class_in_type_arguments_of_base_can_be_passed(cls, item):
    container = private(cls)
    container[1] = item
    assert container[1] == item


def test_type_arguments_of_base_are_ignored_unless_replicated_class_is_container():
    class Typed(UserDict[int, Job]): ...

    class Holder:
        def fill(self, jobs: Jobs): ...

    assert Job not in pack(Typed).classes.values()
    assert Job not in pack(Holder).classes.values()


def test_constructor_keywords_may_come_in_any_order():
    named("same", Table, a=1, b=2)["c"] = 3
    assert named("same", Table, b=2, a=1) == {"a": 1, "b": 2, "c": 3}


def test_fromkeys_and_reset_work():
    table = Table.fromkeys("ab", 0)
    assert table == {"a": 0, "b": 0}
    reset(table)
    assert not table


def test_subclass_of_replicated_container_is_a_container_too():
    table = private(Lower)
    table["A"] = []
    assert table == {"a": []}
    with pytest.raises(TypeError, match="is a copy"):
        table.get("a").append(1)


def test_alias_named_get_takes_its_item_for_good():
    jobs = private(Fifo)
    jobs.put([1])
    jobs.get().append(2)  # it is the caller's now
    for _ in range(2):
        with pytest.raises(IndexError):
            jobs.get()


@pytest.mark.parametrize("cls", [Table, Lower, Recent, Prices, Wrapped, Headers])
def test_get_and_pop_take_a_sentinel(cls):
    mapping, missing = private(cls, a=1), object()
    assert (mapping.get("a", missing), mapping.pop("a", missing)) == (1, 1)
    assert mapping.get("a", missing) is mapping.pop("a", missing) is within(1, mapping.get, "a", missing) is missing
    with pytest.raises(KeyError):
        mapping.pop("a")


@pytest.mark.parametrize("default", [len, [len], ValueError("a")])
def test_inherited_get_and_pop_return_a_default_that_cannot_be_sent(default):
    assert private(Table).get(("a",), default) is default
    assert private(Recent).pop("a", default=default) is default
    assert asyncio.run(awaited(private(Table)).get("a", default)) is default
    assert next(iter(follow(private(Table).get, "a", default))) is default


@pytest.mark.parametrize("cls", [Table, Recent, Prices, Wrapped])
def test_inherited_get_and_pop_copy_a_default_that_can_be_sent(cls):
    mapping, empty = private(cls), []
    mapping.pop("a", empty).append(1)
    assert empty == []
    assert mapping.get("a", empty) is not empty


@pytest.mark.parametrize("cls", [Prices, Wrapped])
def test_pop_raises_if_a_wrapper_passes_its_own_default(cls):
    pop = private(cls).pop
    with pytest.raises(KeyError):
        pop("a", inspect.signature(pop).parameters["default"].default)


def test_override_of_get_receives_a_default_that_is_no_sentinel():
    memo = private(Memo)
    assert (memo.get("a", [1]), memo) == ([1], {"a": [1]})
    with pytest.raises(NotPlain):
        memo.get("b", len)


@pytest.mark.parametrize("cls", [Table, Headers])
def test_mapping_pattern_matches_proxy(cls):
    match private(cls, port=80):
        case {"host": found} | {"port": found}:
            assert found == 80
        case _:
            pytest.fail("no pattern has matched")


@pytest.mark.parametrize(
    ("make_argument", "cure"),
    [
        (lambda: len, "pass the function's result"),
        (lambda: [lambda: 1], "pass the function's result"),
        (lambda: private(Tags), r"such as a container's copy\(\)"),
        (lambda: Job(1), "annotate the parameter with Job"),
        (lambda: ValueError("a"), "pass plain data instead"),
    ],
)
def test_argument_that_cannot_be_sent_names_a_cure(make_argument, cure):
    with pytest.raises(NotPlain, match=cure):
        private(Rows).add(make_argument())


def test_lookup_that_inserts_is_stored(group):
    groups = private(Groups)
    assert groups["a"] == [0]
    restart_workers(group)
    assert (groups["b"], groups) == ([0], {"a": [0], "b": [0]})


def test_in_place_operator_of_local_set_raises_instead_of_rebinding():
    local, tags = {1}, private(Tags, [2])
    with pytest.raises(TypeError):
        local |= tags
    local |= tags.copy()
    assert local == {1, 2}


@pytest.mark.parametrize(
    ("cls", "items"), [(CachedTags, {2, 1}), (CachedCounter, {1: 2}), (CachedPrices, {2: 0, 1: 0})]
)
def test_own_state_hooks_run_after_items_are_restored(group, cls, items):
    container = private(cls, "label")
    container.update(items)
    restart_workers(group)
    assert (container.label, container.cache) == ("label", f"cold with {len(items)}")
    assert (container, list(container)) == (items, sorted(items))


def test_guarded_method_waits_for_inherited_one():
    rows = private(Rows)
    with pytest.raises(TimeoutError):
        within(0, rows.take)
    thread = threading.Thread(target=rows.append, args=["a"])
    thread.start()
    assert rows.take() == "a"
    thread.join()


def test_awaited_container_has_inherited_methods_and_protected_items():
    async def main():
        table = awaited(private(Table))
        await table.update(a=[1])
        assert await table.keys() == {"a"}
        for item in (await table["a"], await within(1, table.get, "a"), *await table.values()):
            with pytest.raises(TypeError, match="is a copy"):
                item.append(2)
        return await table.pop("a")

    assert asyncio.run(main()) == [1]


def finish_first_of_many(table):
    jobs = list(table.values())
    jobs[0].is_done = True


def finish_in_loop(table):
    for _, job in table.items():
        job.is_done = job.number == 7


def push_to_heap(table):
    table["heap"] = [1]
    heapq.heappush(table["heap"], 0)


def extend_in_place(table):
    table["rows"] = []
    rows = table["rows"]
    rows += [1]


@pytest.mark.parametrize("change", [finish_first_of_many, finish_in_loop, push_to_heap, extend_in_place])
def test_change_of_item_that_cannot_raise_warns(change):
    table = private(Table)
    table.update({number: Job(number) for number in range(3 * returned_copies.RESULTS_MAX)})
    change(table)
    with pytest.warns(RuntimeWarning, match="was changed and never stored") as warned:
        len(table)
    assert [warning.filename for warning in warned] == [__file__]


def test_item_that_is_only_read_or_is_assigned_back_does_not_warn():
    table = private(Table, job=Job(1), rows=[1], heap=[1])
    with warnings.catch_warnings(action="error"):
        assert table["job"].title == "job 1"
        table["rows"] += [2]
        job, heap = table["job"], table["heap"]
        job.is_done = True
        heapq.heappush(heap, 0)
        assert len(table) == 3
        table.update(job=job, heap=heap)
        del job, heap
        assert (table["job"].is_done, table["rows"], table["heap"]) == (True, [1, 2], [0, 1])


def test_change_of_item_in_cycle_warns_at_exit_after_many_reads():
    table = private(Table)
    table.add_ring("ring")
    table["ring"].is_done = True
    for _ in range(2 * returned_copies.RESULTS_MAX):
        assert not table["ring"].is_done
    with pytest.warns(RuntimeWarning, match="the Job that was read from Table"):
        returned_copies.check(exiting=True)


def test_change_of_item_warns_although_many_later_results_are_held():
    table = private(Table, {number: Job(number) for number in range(2 * returned_copies.RESULTS_MAX)})
    jobs = dict(table)
    jobs[0].is_done = jobs[1].is_done = True
    table[1] = jobs[1]
    del jobs
    with pytest.warns(RuntimeWarning, match="was changed and never stored") as warned:
        len(table)
    assert len(warned) == 1


@pytest.mark.parametrize("is_stored", [True, False])
def test_held_change_beyond_limit_warns_only_if_never_stored(monkeypatch, is_stored):
    monkeypatch.setattr(returned_copies, "OLDER_BYTES_MAX", 2000)
    table = private(Table, {number: Job(number) for number in range(2 * returned_copies.RESULTS_MAX)})
    with warnings.catch_warnings(record=True, action="always") as warned:
        first = table[0]
        first.is_done = True
        jobs = dict(table)
        assert not warned
        if is_stored:
            table[0] = first
        del first, jobs
        len(table)
    assert len(warned) == (0 if is_stored else 1)


def test_item_that_is_stored_during_check_by_other_thread_does_not_warn():
    table = private(Table, {0: Job(0)})
    jobs = dict(table)
    jobs[0].is_done = True

    def store_meanwhile(_copy):
        patch.undo()
        table.update(jobs)
        return False

    with pytest.MonkeyPatch.context() as patch, warnings.catch_warnings(action="error"):
        patch.setattr(returned_copies.lost_changes, "is_dropped", store_meanwhile)
        len(table)
        assert table[0].is_done
        returned_copies.check(exiting=True)


def test_results_beyond_limit_are_all_moved_by_next_read(monkeypatch):
    table = private(Table, {number: Job(number) for number in range(10)})
    jobs = dict(table)
    monkeypatch.setattr(returned_copies, "RESULTS_MAX", 3)  # threads that move the same result leave too many
    jobs[0] = table[0]
    assert len(returned_copies.watched) == 3


def test_items_in_cycles_are_not_kept_without_limit(monkeypatch):
    monkeypatch.setattr(returned_copies, "OLDER_BYTES_MAX", 2000)
    table = private(Table)
    table.add_ring("ring")
    for _ in range(2 * returned_copies.RESULTS_MAX):
        assert not table["ring"].is_done
    assert 0 < sum(copy.size for copy in returned_copies.older.values()) <= 2000


def test_change_of_nested_node_of_same_class_warns():
    tree = private(Tree)
    tree["eu"]["paris"] = 3
    with pytest.warns(RuntimeWarning, match="the Tree that was read from Tree was changed"):
        len(tree)


def test_items_that_are_attributes_are_protected(group):
    settings = private(Settings, hosts=["a"])
    settings.port = 80
    restart_workers(group)
    settings["user"] = "ada"
    assert (settings.user, settings["port"]) == ("ada", 80)
    with pytest.raises(TypeError, match="is a copy"):
        settings.hosts.append("b")


def test_loop_raises_if_it_misses_what_its_body_appends():
    rows = private(Rows, [1])
    with pytest.raises(RuntimeError, match="cannot reach the elements that were added"):
        list(map(rows.append, rows))
    assert rows == [1, 1]


def test_loop_warns_if_a_method_of_the_class_may_have_added_elements():
    rows = private(Rows, [1])
    with pytest.warns(RuntimeWarning, match="without the elements that were added"):
        assert [rows.add(row + 1) for row in rows] == [None]


def test_loop_that_replaces_elements_or_is_over_a_copy_does_not_warn():
    rows = private(Rows, [1, 2])
    with warnings.catch_warnings(action="error"):
        for index, row in enumerate(rows):
            rows[index] = -row
        for row in rows.copy():
            rows.append(row)
    assert rows == [-1, -2, -1, -2]
