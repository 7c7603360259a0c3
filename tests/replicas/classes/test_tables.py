# SPDX-License-Identifier: Apache-2.0
"""Large dicts in replicated objects, which rely on CPython's reference counts and its handling of dict subclasses."""

import copy
import functools
import random
from pathlib import Path

import pytest

from tests.replicas.classes.harness import Plain, Replica, module_of, outcome_of
from tests.tracing import step_ratio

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
def test_large_dicts_match_plain_dicts(tmp_path: Path, seed: int) -> None:
    """This holds with shared entries, calls that fail half-way, and changes of worker."""
    cls, rng = module_of(STORE, tmp_path).Store, random.Random(seed)
    plain, replica = Plain(cls, 300), Replica(cls, 300)
    names = [name[1:] for name in vars(cls) if name[0] == "_" != name[1]]
    for iteration in range(150):
        steps = [(rng.choice(names), rng.choice((rng.randrange(8), rng.randrange(400)))) for _ in range(3)]
        fails = rng.random() < 0.3
        expected = "LookupError" if fails else copy.deepcopy(outcome_of(plain, ("do", steps, False)))
        assert outcome_of(replica, ("do", steps, fails)) == expected, (iteration, steps)
        if rng.random() < 0.1:
            replica.again()
        if rng.random() < 0.2:
            assert replica.call("all") == plain.call("all"), iteration
    replica.again()
    assert replica.call("all") == plain.call("all")
    assert len(replica.object("it").pickled.tables) >= 4


def test_call_cost_is_proportional_to_change(tmp_path: Path) -> None:
    """Both the log entry and the pickled image stay small."""
    replica = Replica(module_of(STORE, tmp_path).Store, 5_000)
    replica.call("do", [("like", 1)], False)
    before = len(replica.log)
    replica.call("do", [("note", 7), ("append", 9), ("put", 6_000), ("use", 3), ("through", 0)], False)
    assert replica.logged_since(before) < 1_500
    assert len(replica.object("it").pickled.image) < 1_000


LINKED = """
class Node:
    def __init__(self, before): self.before, self.after = before, None

class Chain:
    def __init__(self, count):
        self.nodes, last = {}, Node(None)
        for key in range(count):
            last.after = self.nodes[key] = Node(last)
            last = last.after
    def size(self): return len(self.nodes)
"""


@pytest.mark.no_twins
def test_linked_entries_take_linear_time(tmp_path: Path) -> None:
    cls = module_of(LINKED, tmp_path).Chain

    def make(count: int) -> None:
        assert Replica(cls, count).call("size") == count

    assert step_ratio(lambda count: functools.partial(make, count), 300, 1500) < 8
