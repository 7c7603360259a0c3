# SPDX-License-Identifier: Apache-2.0
"""Clients and workers on different Python versions agree on a class and can read each other's stored state."""

import os
import subprocess
import sys
from pathlib import Path

import msgpack

from dthreading.objects.bundling.bundler import pack
from tests.replicas.classes.harness import module_of

ROOT = Path(__file__).resolve().parents[3]

TEXT = """
import math, random, time
from collections import Counter, defaultdict, deque
from datetime import datetime, timedelta
from decimal import Decimal
from enum import Flag, auto
from itertools import count, cycle
from dthreading.objects import caller

RATES = {"low": [0.1], "high": [0.7, 0.9]}

class Right(Flag):
    SEE = auto()
    EDIT = auto()
    BOTH = SEE | EDIT

class Mixture:
    def __init__(self):
        self.names, self.callers = set(), set()
        self.sizes, self.groups = Counter(), defaultdict(list)
        self.ids, self.turns, self.right = count(3), cycle("abc"), Right.SEE
        self.last, self.weight, self.price = deque(maxlen=20), 0.1, Decimal("0.10")
    def add(self, n):
        self.names |= {f"name {n}", f"name {n * 7 % 500}"}
        self.callers.add(caller())
        self.sizes[n % 17] += 1
        self.groups[f"{n % 9}"] = [*self.names][:5]
        return list(self.names)[-3:], self.sizes.most_common(2)
    def drop(self, n):
        for name in [name for name in self.names if name.endswith(str(n % 10))][:3]: self.names.discard(name)
        return len(self.names), self.names & {f"name {n}", "name 1"}
    def mix(self, n):
        self.last.append((random.random(), random.choice([n, 1, 2]), datetime.now() + timedelta(hours=n)))
        row = list(self.last); random.shuffle(row)
        return row[0], time.time(), next(self.ids), next(self.turns)
    def weigh(self, n):
        self.weight = math.sqrt(sum([self.weight, 0.1 * n, 0.7, 1e-9 * n])) + math.log(n + 1) + (n + 0.5) ** 0.3
        self.price = (self.price * Decimal("1.07") + n) / 3
        self.right ^= Right(n % 4)
        away = math.hypot(self.weight, *RATES["high"]), math.dist((0.1 * n, 0.3), (self.weight, 1e-5)), math.degrees(n)
        rights = f"{self.right} {~self.right!r}", self.right in Right.BOTH
        return away, rights, self.weight, f"{self.weight:.3f}", round(self.price, 4)
    def fail(self, n):
        self.names.clear()
        return [1, 2, 3][n]
"""


STORE = """
from dataclasses import dataclass
@dataclass
class Entry{T}:
    value: int
class Store{T}:
    def __init__(self): self.entries: list[Entry] = []
    def add{T}(self, value): self.entries.append(Entry(value))
"""


DIGEST = "import store; from dthreading.objects.bundling.bundler import pack; print(pack(store.Store).program.digest)"


def find(version: str) -> str:
    """The path of that CPython version; "" if it is not installed."""
    found = subprocess.run([ROOT / ".ci/find-python", version], check=False, capture_output=True, text=True)
    return found.stdout.strip()


def test_type_parameters_do_not_change_class_digest(tmp_path: Path) -> None:
    """Only type checkers read them, so a class that gains them is not a new version."""
    digests = []
    for name, types in ("plain", ""), ("generic", "[T]"):
        folder = tmp_path / name
        folder.mkdir()
        (folder / "store.py").write_text(STORE.format(T=types), encoding="utf-8")
        ran = subprocess.run([sys.executable, "-c", DIGEST], cwd=folder, check=False, capture_output=True, text=True)
        assert ran.returncode == 0, ran.stderr
        digests.append(ran.stdout)
    assert digests[0] == digests[1]


PLAY = """
import sys
from pathlib import Path
from replicas.classes.images import Image
from replicas.classes.library import Clock
from replicas.classes.class_loader import LoadedProgram

program, kept = map(Path, sys.argv[1:])
image = Image(LoadedProgram(program.read_bytes(), Clock(lambda: 1.0), dates=False))
if kept.exists():
    image.load(kept.read_bytes(), {})
else:
    image.user_object = image.loaded.cls()
for method in image.user_object.add, image.user_object.drop, image.user_object.weigh:
    method(7)
image.capture()
print(image.user_object.mix(3)[2], len(image.user_object.last))
image.capture()
kept.write_bytes(image.last_capture()[0])
"""


def test_state_is_portable_across_python_versions(tmp_path: Path) -> None:
    program = tmp_path / "program"
    program.write_bytes(pack(module_of(TEXT, tmp_path).Mixture).program.encode())
    found = [*filter(None, map(find, ("3.14", "3.14t"))), Path(sys.executable)]
    # Others have no msgpack of their own, and this one's runs there in pure Python.
    copy = tmp_path / "copy"  # all versions can run this
    subprocess.run([sys.executable, ROOT / ".ci/for-3.14", copy], check=True)
    path = os.pathsep.join([str(copy), str(Path(msgpack.__file__).parents[1])])
    environment = {**os.environ, "PYTHONPATH": path, "PYTHONDONTWRITEBYTECODE": "1"}
    for index, python in enumerate([found[-1], *found]):
        command = [str(python), "-c", PLAY, str(program), str(tmp_path / "kept")]
        ran = subprocess.run(command, cwd=copy, env=environment, check=False, capture_output=True, text=True)
        assert (ran.stderr, ran.stdout) == ("", f"{3 + index} {1 + index}\n")
