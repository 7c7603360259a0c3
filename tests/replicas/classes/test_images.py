# SPDX-License-Identifier: Apache-2.0
"""State on `self`: it survives a worker restart, a failed call is rolled back, and large changes are limited."""

from pathlib import Path
from textwrap import indent
from typing import Any

import pytest

from dthreading.errors import LimitExceeded
from replicas.replica import class_runner
from tests.replicas.classes.harness import Plain, Replica, module_of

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

class Registry(type):
    def __len__(cls): return 0

class Plugin(metaclass=Registry): pass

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
        ("self.kept = Plugin()", "return type(self.kept).__name__"),
        (CHAIN, "return self.kept.next.next.n, self.kept.next.back is self.kept"),
    ],
)
def test_attributes_survive_worker_restart(tmp_path: Path, keep: str, use: str) -> None:
    cls = box(tmp_path, keep, use)
    plain, replica = Plain(cls), Replica(cls)
    for side in plain, replica:
        side.call("keep")
    replica.again()
    assert replica.call("use") == plain.call("use")


@pytest.mark.parametrize(
    "kept", ["(n for n in range(3))", "{}.keys()", "threading.Thread()", "[io.BufferedReader(io.BytesIO())]"]
)
def test_unstorable_attribute_is_named_and_call_rolled_back(tmp_path: Path, kept: str) -> None:
    replica = Replica(box(tmp_path, f"self.other = 1; self.kept = {kept}", "return self.kept, self.other"))
    with pytest.raises(TypeError, match=r"^self\.kept cannot be kept"):
        replica.call("keep")
    assert replica.call("use") == (None, None)


def test_oversized_change_is_rejected_and_large_change_is_split(tmp_path: Path) -> None:
    """An entry that does not fit a frame would end the followers."""
    replica = Replica(
        box(tmp_path, "self.kept = bytes(20_000_000)", "self.other = bytes(15_000_000); return self.kept")
    )
    with pytest.raises(LimitExceeded, match="CHANGE_BYTES_MAX"):
        replica.call("keep")
    assert replica.call("use") is None
    assert max(len(entry.value) for entry in replica.log) < class_runner.PART_BYTES + 1_000
    assert len(replica.object("it").pickled.image) > 15_000_000


def test_generator_is_consumed_within_call(tmp_path: Path) -> None:
    replica = Replica(box(tmp_path, "self.kept = 1; yield 1; raise ValueError(7)"))
    with pytest.raises(ValueError, match="7"):
        replica.call("keep")
    assert replica.call("use") == "None"
