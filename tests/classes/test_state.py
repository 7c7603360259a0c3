# SPDX-License-Identifier: Apache-2.0
"""What is on `self`: the next host finds it as it was, a call that fails leaves it so, and a large dict costs what
changes in it.
"""

from __future__ import annotations

import copy
import random
from pathlib import Path
from textwrap import indent
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dthreading.errors import LimitExceeded
from replicas.classes import images
from replicas.replica import running
from tests.classes.bench import Plain, Replica, module_of, outcome_of

CLASS = """
import io, itertools, json, random, re, socket, struct, tempfile, threading, time
from collections import Counter, OrderedDict, defaultdict, deque
from datetime import datetime, timedelta, timezone
from typing import NamedTuple

class Pair(NamedTuple):
    left: object
    right: object = None

class Row:
    def __init__(self, n, next=None): self.n, self.next = n, next
    def get(self): return self.n

class Tagged(dict):
    __slots__ = ("tag",)

class Failure(Exception):
    def __init__(self, why, code): super().__init__(why); self.code = code

def double(n): return 2 * n
def adder(k): return lambda n: n + k

class Box:
    def __init__(self): self.kept = self.other = None
    def keep(self):
{keep}
    def use(self):
{use}
"""

CHAIN = "for n in range(5_000):\n    self.kept = Row(n, self.kept)\n    if n: self.kept.next.back = self.kept"


def box(folder: Path, keep: str, use: str = "return str(self.kept)") -> Any:
    return module_of(CLASS.format(keep=indent(keep, " " * 8), use=indent(use, " " * 8)), folder).Box


@pytest.mark.parametrize(
    ("keep", "use"),
    [
        ("self.kept = chr(0xD800)", "return self.kept"),
        ("self.other = [1]; self.kept = Pair(self.other)", "self.other.append(2); return self.kept.left"),
        ("self.other = Row(1); self.kept = {Pair(1, self.other): 1}", "return self.kept[Pair(1, self.other)]"),
        ("self.kept = [(n,) for n in range(1_000)]; self.kept.append(self.kept)", "return len(self.kept[-1])"),
        ("self.kept = {double: lambda n, *, m=2: n * m}", "return self.kept[double](3), self.kept.get(Row.get)"),
        ("self.kept = adder(4), self.use", "return self.kept[0](1), self.kept[1] == self.use"),
        ("self.kept = defaultdict(lambda: defaultdict(list))", "self.kept[1][2].append(3); return self.kept"),
        ("self.kept = itertools.count(5), itertools.cycle('ab')", "return [next(one) for one in self.kept * 3]"),
        ("self.kept = threading.Lock(), threading.Condition()", "with self.kept[0], self.kept[1]: return 1"),
        ("self.kept = random.Random(4)", "return self.kept.random()"),
        (
            "self.kept = re.compile('a+'), struct.Struct('>H')",
            "return self.kept[0].findall('aab'), self.kept[1].pack(1)",
        ),
        ("self.kept = io.StringIO(); self.kept.write('a')", "self.kept.write('b'); return self.kept.getvalue()"),
        ("self.kept = time.monotonic", "return self.kept() > 0"),
        ("self.kept = Failure('full', 7)", "return self.kept.args, self.kept.code"),
        ("self.kept = Tagged(a=1); self.kept.tag = 2", "return self.kept, self.kept.tag"),
        ("self.kept = datetime(2020, 1, 1, fold=1, tzinfo=timezone(timedelta(0), 'X'))", "return self.kept.tzname()"),
        (CHAIN, "return self.kept.next.next.n, self.kept.next.back is self.kept"),
    ],
)
def test_the_next_host_finds_what_was_kept(tmp_path: Path, keep: str, use: str) -> None:
    cls = box(tmp_path, keep, use)
    plain, replica = Plain(cls), Replica(cls)
    for side in plain, replica:
        side.call("keep")
    replica.again()
    assert replica.call("use") == plain.call("use")


@pytest.mark.parametrize(
    "kept", ["(n for n in range(3))", "{}.keys()", "threading.Thread()", "[io.BufferedReader(io.BytesIO())]"]
)
def test_what_cannot_be_kept_is_named_and_the_call_undone(tmp_path: Path, kept: str) -> None:
    replica = Replica(box(tmp_path, f"self.other = 1; self.kept = {kept}", "return self.kept, self.other"))
    with pytest.raises(TypeError, match=r"^self\.kept cannot be kept"):
        replica.call("keep")
    assert replica.call("use") == (None, None)


def test_too_large_a_change_is_refused_and_a_large_one_comes_in_parts(tmp_path: Path) -> None:
    """An entry that does not fit a frame would end the followers."""
    replica = Replica(
        box(tmp_path, "self.kept = bytes(20_000_000)", "self.other = bytes(15_000_000); return self.kept")
    )
    with pytest.raises(LimitExceeded, match="CHANGE_BYTES_MAX"):
        replica.call("keep")
    assert replica.call("use") is None
    assert max(len(entry.value) for entry in replica.log) < running.PART_BYTES + 1_000
    assert len(replica.object("it").image) > 15_000_000


def test_a_generator_is_used_up_inside_its_call(tmp_path: Path) -> None:
    replica = Replica(box(tmp_path, "self.kept = 1; yield 1; raise ValueError(7)"))
    with pytest.raises(ValueError, match="7"):
        replica.call("keep")
    assert replica.call("use") == "None"


@settings(max_examples=200, derandomize=True, deadline=None, database=None)
@given(st.lists(st.tuples(st.integers(0, 3_000), st.integers(0, 400), st.binary(max_size=400)), max_size=6))
def test_hunks_make_the_new_image_of_the_old(edits: list[tuple[int, int, bytes]]) -> None:
    new = old = random.Random(1).randbytes(1_500) * 2
    for at, cut, put in edits:
        new = new[:at] + put + new[at + cut :]
    made, at = b"", 0
    for start, end, put in images.difference(old, new):
        assert at <= start <= end
        made, at = made + old[at:start] + put, end
    assert made + old[at:] == new


STORE = """
import copy, json
from collections import Counter, OrderedDict, defaultdict
from dataclasses import dataclass, field

@dataclass
class Job:
    n: int
    notes: list = field(default_factory=list)

class Inner:
    def __init__(self, count): self.names = {f"name {n}": (n, "x") for n in range(count)}

class Store:
    def __init__(self, count):
        self.jobs = {n: Job(n) for n in range(count)}
        self.lists = defaultdict(list, {n: [n] for n in range(count)})
        self.sums = Counter(range(count))
        self.recent = OrderedDict((n, [n]) for n in range(count))
        self.inner, self.favourites = Inner(count), []
    def do(self, steps, fails):
        seen = [getattr(self, f"_{name}")(n) for name, n in steps]
        if fails: raise LookupError
        return seen
    def _put(self, n): self.jobs[n] = Job(-n); self.inner.names[f"name {n}"] = n, "y"
    def _note(self, n): self.jobs.setdefault(n, Job(0)).notes.append(n)
    def _pop(self, n): return str(self.jobs.pop(n, None)), self.lists.pop(n, None), self.inner.names.pop(f"name {n}", 0)
    def _last(self, n): return str(self.jobs.popitem()), self.recent.popitem(last=n % 2)
    def _like(self, n): self.favourites.append(self.jobs.get(n, Job(0)))
    def _forget(self, n): del self.favourites[:1]
    def _through(self, n): [job.notes.append("liked") for job in self.favourites]
    def _share(self, n): self.jobs[n] = self.jobs[n + 1] = Job(n, self.lists[n])
    def _append(self, n): self.lists[n].append(n); self.sums[n] += 2; self.sums.update([n, n + 1])
    def _use(self, n): self.recent.setdefault(n, []).append(1); self.recent.move_to_end(n, last=n % 5 > 0)
    def _first(self, n): next(iter(self.jobs.values())).n += 1; next(reversed(self.recent.items()))[1].append(2)
    def _copies(self, n): [{**self.lists}, self.lists.copy(), copy.copy(self.lists)][n % 3].get(n, []).append("seen")
    def _join(self, n): self.jobs |= {n: Job(5)}; self.sums -= Counter([n]); self.lists.update({n: []})
    def _key(self, n): self.jobs[Inner] = self.jobs[n, "pair"] = Job(n)
    def _anew(self, n): self.lists = defaultdict(list, self.lists) if n % 10 == 0 else self.lists
    def _kinds(self, n): return isinstance(self.sums, Counter), self.jobs.__class__ is dict, len(json.dumps(self.lists))
    def all(self):
        jobs = [(str(key)[-8:], job.n, job.notes) for key, job in self.jobs.items() if key is not Inner]
        parts = self.lists, self.sums, self.recent, self.inner.names
        return jobs, [[*part.items()] for part in parts], [(job.n, job.notes) for job in self.favourites]
"""


@pytest.mark.parametrize("seed", range(6))
def test_large_dicts_do_as_plain_ones(tmp_path: Path, seed: int) -> None:
    """Whoever shares their entries, whatever fails half way, and whenever another host goes on."""
    cls, luck = module_of(STORE, tmp_path).Store, random.Random(seed)
    plain, replica = Plain(cls, 300), Replica(cls, 300)
    names = [name[1:] for name in vars(cls) if name[0] == "_" != name[1]]
    for turn in range(150):
        steps = [(luck.choice(names), luck.choice((luck.randrange(8), luck.randrange(400)))) for _ in range(3)]
        fails = luck.random() < 0.3
        expected = "LookupError" if fails else copy.deepcopy(outcome_of(plain, ("do", steps, False)))
        assert outcome_of(replica, ("do", steps, fails)) == expected, (turn, steps)
        if luck.random() < 0.1:
            replica.again()
        if luck.random() < 0.2:
            assert replica.call("all") == plain.call("all"), turn
    replica.again()
    assert replica.call("all") == plain.call("all")
    assert len(replica.object("it").tables) >= 4


def test_a_call_costs_what_it_changes(tmp_path: Path) -> None:
    """In the log, and in what is pickled: the image itself is small."""
    replica = Replica(module_of(STORE, tmp_path).Store, 5_000)
    replica.call("do", [("like", 1)], False)
    before = len(replica.log)
    replica.call("do", [("note", 7), ("append", 9), ("put", 6_000), ("use", 3), ("through", 0)], False)
    assert replica.logged_since(before) < 1_500
    assert len(replica.object("it").image) < 1_000
