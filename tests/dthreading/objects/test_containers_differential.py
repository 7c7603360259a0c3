# SPDX-License-Identifier: Apache-2.0
"""Random operations have the same effect on a plain container and on its replicated subclass.

Only the differences in the table of docs/objects.md are allowed: a call that raises has changed nothing, `o[k] += v` is
two calls, and a change to an item raises or warns.
"""

import copy
import heapq
import random
import warnings
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Iterator, Mapping, MappingView, MutableSequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass

import pytest
from sortedcontainers import SortedDict

from dthreading.objects import private, replicated, returned_copies
from tests.dthreading.objects.container_helpers import restart_workers

STEPS = 150


@dataclass(order=True)
class Job:
    tries: int


class Noting:
    """Has an attribute beside the items, which its `__init__` would reset."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.notes = []

    def note(self, job: Job):
        self.notes.append(job)

    def clear_and_fail(self):
        self.clear()
        self.notes.clear()
        raise OSError


class Table(Noting, dict): ...


class Ordered(Noting, OrderedDict): ...


class Sorted(Noting, SortedDict): ...


class Tally(Noting, Counter): ...


class Groups(Noting, defaultdict):
    def __init__(self, factory=list, items=()):
        super().__init__(factory, items)


class Rows(Noting, list): ...


class Recent(Noting, deque):
    def __init__(self, items=(), maxlen=5):
        super().__init__(items, maxlen)


class Tags(Noting, set): ...


ANY = (
    "len(o); bool(o); k in o; o == k; o != []; o.note(Job(k)); o.notes; o.clear_and_fail(); o.copy(); copy.copy(o);"
    " o == o.copy(); o.clear() if k == n else None"
)
MAPPING = (
    f"{ANY}; o[k] = v; o[k] = v; o[k] = v; o[k]; del o[k]; o[[]] = v; o.get(k); o.get(k, v); o.pop(k); o.pop(k, v);"
    " o.popitem(); o.setdefault(k, v); o.update({k: v, n: v}); o |= {k: v}; o | {n: v}; {n: v} | o; dict(o); list(o);"
    " list(reversed(o)); list(o.keys()); list(o.values()); list(o.items()); o == {k: v}; o.update(pair for pair in"
    " [(k, v), (n, v), None]); o[k] += v"
)
VIEWS = "o.keys() & {k, n}; o.keys() == {k}; (k, v) in o.items()"
SEQUENCE = (
    f"{ANY}; o.append(v); o.append(v); o.extend([v, k]); o.extend(x for x in range(n % 3)); o.insert(k, v); o[k];"
    " o[-k]; o[k] = v; del o[k]; o.pop(); o.remove(v); o.index(v); o.count(v); o.reverse(); o += [v]; o *= k % 2;"
    " o * 2; list(o); list(reversed(o)); o[k] += v; o['k']"
)
OPERATIONS = {
    Table: f"{MAPPING}; {VIEWS}",
    Ordered: f"{MAPPING}; {VIEWS}; o.move_to_end(k); o.move_to_end(k, last=False); o.popitem(last=False)",
    Groups: f"{MAPPING}; {VIEWS}; o.default_factory",
    Sorted: f"{MAPPING}; o['k'] = v; o.peekitem(k); o.popitem(k); list(o.irange(k, n)); o.bisect_left(k); o.keys()[k]",
    Tally: (
        f"{ANY}; {VIEWS}; o[k] += n; o[k] -= 1; o[k]; del o[k]; o.update([k, n, k]); o.update([k, []]); +o;"
        " o.subtract([n]); o.most_common(2); o.total(); list(o.elements()); o += Counter([k]); o -= Counter([n]);"
        " o & Counter([k])"
    ),
    Rows: f"{SEQUENCE}; o.sort(); o.sort(reverse=True); o[k:n]; o[k:n] = [v]; del o[::2]; o.pop(k); o + [v]; o < [v]",
    Recent: f"{SEQUENCE}; o.appendleft(v); o.popleft(); o.rotate(k); o.extendleft([k, n]); o.maxlen",
    Tags: (
        f"{ANY}; o.add(k); o.add(n); o.add(v); o.remove(k); o.discard(k); o.update([k, n, v]); o |= {{k, n}}; set(o);"
        " o -= {k}; o &= {k, n, 1, 2}; o ^= {k, n}; o | {k}; o & {k}; o - {k}; o <= {k, n}; {k} <= o; o.isdisjoint([k])"
    ),
}

READS_OF_ITEMS = {
    Mapping: "o[k]; o.get(k); o.setdefault(k); [*o.values()][0]; [*o.items()][-1][1]; dict(o)[k]; o.copy()[k]",
    object: "o[k]; next(iter(o), None); [*reversed(o)][0]; o.copy()[k]; (o * 1)[k]",
}
CHANGES_OF_ITEMS = "x.append(k); x += [k]; heapq.heappush(x, k); x.tries += 1; x[0].tries += 1"


def comparable(value):
    """The contents of a result. Its class may be the proxy's, and it may be a snapshot instead of a view."""
    if isinstance(value, Mapping):
        return [*value.items()]
    if isinstance(value, AbstractSet) and not isinstance(value, MappingView):
        return set(value)
    if isinstance(value, Iterator | MutableSequence):
        return list(value)
    return value


def outcome(step, container, operands):
    names = {"o": container, "Counter": Counter, "Job": Job, "copy": copy, "heapq": heapq, **copy.deepcopy(operands)}
    try:
        code = compile(step, "step", "eval")
    except SyntaxError:
        code = compile(step, "step", "exec")
    try:
        result = comparable(eval(code, names))
    except Exception as error:
        return type(error)
    assert names["o"] is container
    return result


def state(container):
    return comparable(container), container.notes


def restore(plain, before):
    items, notes = before
    plain.clear()
    if isinstance(plain, dict):
        for key, item in items:
            plain[key] = item
    elif isinstance(plain, set):
        plain.update(items)
    else:
        plain.extend(items)
    plain.notes = notes


def compare_operation(step, plain, shared, operands):
    if step == "o[k] += v":
        outcome("o[k]", plain, operands)  # the first call may insert, even if the second is never made
    before = copy.deepcopy(state(plain))
    expected = outcome(step, plain, operands)
    assert outcome(step, shared, operands) == expected
    if isinstance(expected, type) and issubclass(expected, Exception):
        restore(plain, before)


def compare_change_of_item(read, change, plain, shared, operands):
    """The plain container takes the change only to show whether it is one."""
    assert outcome(read, shared, operands) == outcome(read, plain, operands)  # a read may insert
    before = copy.deepcopy(state(plain))
    outcome(f"x = {read}; {change}", plain, operands)
    is_change = state(plain) != before
    restore(plain, before)
    with warnings.catch_warnings(record=True, action="always") as warned:
        has_raised = outcome(f"x = {read}; {change}", shared, operands) is TypeError
        returned_copies.check()
    assert has_raised or bool(warned) == is_change


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.deep) for seed in range(2, 4))])
@pytest.mark.parametrize("cls", OPERATIONS, ids=lambda cls: cls.__bases__[1].__name__)
def test_replicated_container_equals_plain_one_after_each_step(group, cls, seed):
    chance = random.Random(seed)
    plain, shared = cls(), private(replicated(on_error="undo")(cls))
    steps = OPERATIONS[cls].split("; ")
    reads = READS_OF_ITEMS[Mapping if issubclass(cls, dict) else object].split("; ")
    for number in range(STEPS):
        k, n = chance.randrange(5), chance.randrange(5)
        operands = {"k": k, "n": n, "v": chance.choice([n, None, "text", (k, n), [n], [n], Job(n), [Job(k)]])}
        if chance.random() < 0.1:
            restart_workers(group)
        if chance.random() < 0.2 and cls not in {Tally, Tags}:
            step = chance.choice(reads), chance.choice(CHANGES_OF_ITEMS.split("; "))
            compare, arguments = compare_change_of_item, step
        else:
            step = chance.choice(steps)
            compare, arguments = compare_operation, [step]
        try:
            compare(*arguments, plain, shared, operands)
            assert state(shared) == state(plain)
        except AssertionError as failure:
            failure.add_note(f"step {number}: {step} with {operands}")
            raise
        items, notes = state(plain)
        restore(plain, ([copy.deepcopy(item) for item in items], notes))  # arguments are copies, so none is shared
