# SPDX-License-Identifier: Apache-2.0
"""In a full group, a worker refuses exactly the calls that would make a state grow."""

from pathlib import Path
from typing import Any

import pytest

from dthreading.objects import ready
from dthreading.objects.bundling.bundler import pack
from dthreading.wire.classes.data import DataCodec
from dthreading.wire.versions import MACHINE_VERSION
from replicas.classes.library import Clock
from replicas.classes.worker import Worker
from replicas.classes.worker_messages import CallOutcome, Done, Tag
from tests.replicas.classes.harness import answers, call_message, stored_object

SHELF = """
class A:
    def __init__(self, pages): self.pages = {n: bytes(50) + b"%d" % n for n in range(pages)}
    def add(self, key, size): self.pages[key] = bytes(size)
    def pop(self, key): del self.pages[key]
    def copy(self): self.pages = dict(self.pages)
"""
JOBS = """
from dthreading.objects.ready import JobManager
from dthreading.objects import replicated
@replicated
class A(JobManager):
    def __init__(self, jobs):
        super().__init__()
        self._waiting.extend(bytes(50) + b"%d" % n for n in range(jobs))
"""
GUESTS = """
from dthreading.objects import left
class A:
    def __init__(self, size): self.padding, self.gone = bytes(size), []
    @left
    def _gone(self, who): self.gone.append(who)
    def forget(self): self.gone.pop()
"""
FULL = "the group is full"


class Shelf:
    """A worker with one object."""

    def __init__(self, folder: Path, pages: int, source: str = SHELF, **fields: Any) -> None:
        self._worker = Worker(Clock(lambda: 0.0), lambda *_: None)
        self._worker.step((Tag.LOAD, 1, 0, stored_object(source, folder, pages, **fields)))
        self._calls = 0
        self.steps: list[Any] = []
        """The outcomes of the last calls."""

    def end_session(self) -> None:
        self._worker.step((Tag.LEFT, 1, 0, (1,)))

    def set_room(self, free: int, reserve: int = 0, image_bytes_max: int = 10**9) -> None:
        self._worker.step((Tag.CAPACITY, 0, 0, (free, reserve, FULL, image_bytes_max)))

    def refused(self, *calls: tuple[Any, ...]) -> list[bool]:
        """Sends the calls together, and returns which were refused."""
        for call in calls:
            self._calls += 1
            self._worker.step(call_message(1, self._calls, *call))
        steps = self.steps = []
        while self._worker.due:
            done = self._worker.take()
            assert isinstance(done, Done)
            steps += done.steps
        return [outcome == CallOutcome.REFUSED and value[0] == "limit" for outcome, _, value in steps]


@pytest.mark.parametrize("pages", [50, 1000], ids=["image", "table"])
def test_only_calls_that_grow_beyond_the_room_are_refused(tmp_path: Path, pages: int) -> None:
    shelf = Shelf(tmp_path, pages)
    assert shelf.refused(("add", "first", 10_000)) == [False]
    shelf.set_room(15_000, reserve=100_000)
    calls = ("add", "a", 10_000), ("add", "b", 10_000), ("add", "a", 9000), ("pop", "first"), ("add", "b", 10_000)
    assert shelf.refused(*calls) == [False, True, False, False, False]
    shelf.set_room(-5000)
    assert shelf.refused(("copy",), ("pop", "a")) == [False, False]


def test_small_state_may_use_the_reserve(tmp_path: Path) -> None:
    shelf = Shelf(tmp_path, 0)
    shelf.set_room(0, reserve=5000)
    assert shelf.refused(("add", "a", 100), ("add", "b", 2000)) == [False, True]


@pytest.mark.parametrize(("pages", "is_refused"), [(50, True), (1000, False)], ids=["image", "table"])
def test_one_image_has_its_own_limit(tmp_path: Path, pages: int, is_refused: bool) -> None:
    shelf = Shelf(tmp_path, pages)
    shelf.set_room(10**9, image_bytes_max=20_000)
    assert shelf.refused(("add", "a", 30_000), ("pop", 1)) == [is_refused, False]


def test_new_object_is_made_once_it_fits(tmp_path: Path) -> None:
    shelf = Shelf(tmp_path, 1000)
    shelf.set_room(10_000)
    assert shelf.refused(("pop", 1)) == [True]
    shelf.set_room(1_000_000)
    assert shelf.refused(("pop", 1)) == [False]


def ready_made(folder: Path, name: str) -> Shelf:
    """A worker with an object of the ready-made class of that name."""
    program = pack(getattr(ready, name)).program.encode()
    arguments = DataCodec({}).dumps([[], {}])
    return Shelf(folder, 0, program=program, made_of=arguments, machine_version=MACHINE_VERSION)


@pytest.mark.parametrize(
    ("name", "method"), [("JobManager", "put"), ("Log", "append"), ("Stack", "push"), ("BinaryTree", "add")]
)
def test_producer_of_a_ready_made_object_leaves_the_reserve_to_others(tmp_path: Path, name: str, method: str) -> None:
    shelf = ready_made(tmp_path, name)
    assert shelf.refused((method, bytes(2000))) == [False]
    shelf.set_room(0, reserve=100_000)
    assert shelf.refused((method, bytes(500))) == [True]


@pytest.mark.parametrize(("free", "image_bytes_max"), [(0, 10**9), (10**9, 2000)], ids=["group", "image"])
def test_consumer_of_a_full_object_goes_on(tmp_path: Path, free: int, image_bytes_max: int) -> None:
    shelf = Shelf(tmp_path, 100, JOBS)
    assert shelf.refused(("take",)) == [False]
    assert 1 in answers(shelf.steps)
    shelf.set_room(free, reserve=5000, image_bytes_max=image_bytes_max)
    assert shelf.refused(("put", bytes(200)), ("take",), ("finish", 1)) == [True, False, False]


def test_end_of_a_session_is_never_refused(tmp_path: Path) -> None:
    shelf = Shelf(tmp_path, 5000, GUESTS)
    shelf.refused(("forget",))
    shelf.set_room(-5000, image_bytes_max=2000)
    shelf.end_session()
    shelf.refused(("forget",))
    assert answers(shelf.steps)[2] is None  # not an IndexError


def test_backlog_moves_to_a_table_only_if_that_fits(tmp_path: Path) -> None:
    shelf = ready_made(tmp_path, "Stack")
    shelf.set_room(30_000)
    assert not any(shelf.refused(*[("push", b"%010d" % number) for number in range(1000)]))
