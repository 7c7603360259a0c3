# SPDX-License-Identifier: Apache-2.0
"""An object that is back in its initial state is dropped, if making it again changes nothing."""

from pathlib import Path

import pytest

from tests.replicas.classes.harness import Replica, module_of

TEXT = """
import collections, dataclasses, datetime, os, random, re, threading, time, uuid

@dataclasses.dataclass
class Totals:
    seen: list = dataclasses.field(default_factory=list)

class It:
    def __init__(self): self.times, self.more = [], {}
    def take(self): self.times.append(time.time())
    def give(self): self.times.pop()
"""


def used_and_left(more: str, folder: Path, *, again: bool = False) -> Replica:
    replica = Replica(module_of(TEXT.format(more), folder).It)
    replica.call("take")
    assert not replica.object("it").is_initial()
    if again:
        replica.again()
    replica.call("give")
    replica.handle.detach()
    return replica


@pytest.mark.parametrize("again", [False, True])
@pytest.mark.parametrize("more", ["0", "collections.Counter('ab')", "Totals()", "threading.Lock()", "'a b'.split()"])
def test_object_back_in_initial_state_is_dropped(more: str, again: bool, tmp_path: Path) -> None:
    assert not used_and_left(more, tmp_path, again=again).machine.registry.objects


@pytest.mark.parametrize(
    "more",
    ["time.time() > 0", "datetime.date.today()", "random.random() < 2", "os.getenv('A')", "uuid.uuid4().version"],
)
def test_object_whose_init_may_differ_is_kept(more: str, tmp_path: Path) -> None:
    assert used_and_left(more, tmp_path).machine.registry.objects


def test_init_with_side_effect_is_not_repeated(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    used_and_left("print('made')", tmp_path, again=True)
    assert capsys.readouterr().out == "made\n"
