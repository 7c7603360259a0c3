# SPDX-License-Identifier: Apache-2.0
"""Dropping an object after a bug has the same effect as in the previous release.

Otherwise an audit would stop the upgraded replica of a mixed group.
"""

import pickle
from collections.abc import Callable
from pathlib import Path

import pytest

from dthreading.wire import identifiers
from dthreading.wire.messages import Attach, Lifetime, Note
from replicas.machine import lifetimes
from replicas.machine.log_commands import Delete
from tests.replicas.machine.harness import Bench, Client, bench_of
from tests.system.programs import Programs
from tests.system.released import revisions

TOKEN = 5

REPLAY_WITH_BUG = """
    import pickle
    from unittest import mock
    from replicas.machine.audit import AuditCursor, AuditDigester
    from replicas.machine.core import Machine
    from replicas.objects import KINDS
    with open("log", "rb") as file: start, before, failing, after, faulty_function = pickle.load(file)
    machine = Machine.restore([start])
    for entry in before:
        machine.apply(entry)
    class_name, method = faulty_function.split(".")
    with mock.patch.object((KINDS | {"Machine": Machine})[class_name], method, side_effect=ZeroDivisionError):
        assert machine.apply(failing).faults
    replies = [repr(machine.apply(entry).replies) for entry in after]
    digester = AuditDigester(machine, AuditCursor().next(machine))
    assert digester.step(1_000_000)
    say(f"{replies}, {digester.parts.hex()}")
"""


class Recording:
    """A log that both releases replay, with a bug in one entry."""

    def __init__(self, bench: Bench) -> None:
        self._bench = bench
        self._start = bench.machine.dump()
        self._first = len(bench.log)

    def plant_bug(self, function: str) -> None:
        """Makes that method raise while the latest entry is replayed. Its module differs between the releases."""
        self._failing = len(self._bench.log) - 1
        self._function = function

    def check_replays_agree(self, previous_release: Path, folder: Path) -> None:
        log = self._bench.log
        before, after = log[self._first : self._failing], log[self._failing + 1 :]
        (folder / "log").write_bytes(pickle.dumps((self._start, before, log[self._failing], after, self._function)))
        with Programs(revisions.environment(previous_release), folder) as programs:
            expected = programs(REPLAY_WITH_BUG).hears()
        with Programs(revisions.environment(revisions.ROOT), folder) as programs:
            programs(REPLAY_WITH_BUG).ends(says=(expected,))


def give_back_kept_lock(client: Client) -> None:
    lock = client.attach("Lock", "fragile")
    lock.keep(TOKEN)
    lock.give_back(TOKEN, 0)


def release_read_write_lock(client: Client) -> None:
    lock = client.attach("ReadWriteLock", "fragile")
    lock.release(lock.acquire(True, 1, True))


@pytest.mark.parametrize("release", [give_back_kept_lock, release_read_write_lock])
def test_deletion_after_a_bug_in_a_release_gives_the_same_replies_and_digests(
    previous_release: Path, release: Callable[[Client], None], tmp_path: Path
) -> None:
    bench = bench_of(11)
    recording = Recording(bench)
    release(bench.open())
    recording.plant_bug("Machine.remove_holder")
    bench.do(Delete("n", "fragile"))
    recording.check_replays_agree(previous_release, tmp_path)


def test_attach_to_finished_run_with_a_pinned_lock_gives_the_same_replies_and_digests(
    previous_release: Path, tmp_path: Path
) -> None:
    bench = bench_of(11)
    recording = Recording(bench)
    ann = bench.open()
    lock = identifiers.next_handle(0, identifiers.TEMPORARY)
    condition = identifiers.next_handle(lock, 0)
    bench.do(Note("process", "program").about(ann.id, "n", "lock", Lifetime.AUTOMATIC))
    bench.do(Attach(ann.id, lock, "n", "lock", "Lock", (), int(Lifetime.AUTOMATIC), True))
    bench.do(Attach(ann.id, condition, "n", "fragile", "Condition", ("n", "lock", "Lock"), int(Lifetime.NAMED), True))
    run = bench.object("lock").run
    ann.call(condition, "wait", lock, 1, ann.call(lock, "acquire", True, 1))
    ann.call(lock, "acquire", True, 2)
    ann.call(condition, "notify", lock, 2, 1, None)
    recording.plant_bug("Condition._notify")
    bench.mark_broken("fragile")  # as in the replay, the Condition never unpins its lock
    ann.close()
    bench.do(lifetimes.ending(bench.machine, run))
    bench.object("lock").attached = 0  # only the replays may meet the pin, since a bench allows no fault
    bench.open().attach("Lock", "lock").acquire(True, 1)
    recording.check_replays_agree(previous_release, tmp_path)
