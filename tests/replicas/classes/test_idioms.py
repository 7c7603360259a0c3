# SPDX-License-Identifier: Apache-2.0
"""Classes from idioms.txt, written without regard to pickling or workers.

Each either behaves after a worker restart as it does in a single process, or is rejected.
"""

from pathlib import Path
from typing import Any

import pytest

from dthreading.objects import replicated
from dthreading.testing import local
from tests.replicas.classes.harness import Plain, Replica, module_of

HEAD = """
import functools, itertools
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass, field
from typing import Generic, TypeVar
"""

REFUSED = "refused: "
TEXT = Path(__file__).with_name("idioms.txt").read_text(encoding="utf-8")
HABITS = dict(one.split("\n", 1) for one in TEXT.split("## ")[1:])


@pytest.mark.parametrize("name", [name for name in HABITS if not name.startswith(REFUSED)])
def test_state_survives_worker_restart(tmp_path: Path, name: str) -> None:
    cls = module_of(HEAD + HABITS[name], tmp_path).It
    replica, plain = Replica(cls), Plain(cls)
    for _ in range(4):
        assert replica.call("step") == plain.call("step")
        replica.again()


@pytest.mark.parametrize("name", [name for name in HABITS if name.startswith(REFUSED)])
def test_unrestorable_state_is_rejected(tmp_path: Path, name: str) -> None:
    replica = Replica(module_of(HEAD + HABITS[name], tmp_path).It)
    with pytest.raises(TypeError, match=name.removeprefix(REFUSED)):
        replica.call("step")


@pytest.mark.parametrize(
    ("name", "answer", "seen"),
    [
        ("an OrderedDict with a size", "c", lambda cache: (cache.size, [*cache]) == (2, [1])),
        ("a deque with a size", "c", lambda window: (window.maxlen, [*window]) == (2, [1])),
        ("edges hashed by their nodes", "nodes", lambda nodes: [len(one.edges) for one in nodes] == [4, 4, 4]),
    ],
)
def test_unusual_instances_can_be_returned(tmp_path: Path, name: str, answer: str, seen: Any) -> None:
    text = f"{HEAD}{HABITS[name]}    def answer(self): return self.{answer}\n"
    replica = Replica(module_of(text, tmp_path).It)
    replica.call("step")
    assert seen(replica.call("answer"))


def test_class_attribute_set_by_module_is_bundled(tmp_path: Path) -> None:
    text = "class Tax:\n    rate = 1\nTax.rate = 7\nclass It:\n    def step(self): return Tax.rate\n"
    with local.group():
        assert replicated(module_of(text, tmp_path).It)().step() == 7
