# SPDX-License-Identifier: Apache-2.0
"""Deleting an object that a bug has broken has the same effect as in the previous release.

Otherwise an audit would stop the upgraded replica of a mixed group.
"""

from __future__ import annotations

import pickle
from collections.abc import Callable
from pathlib import Path

import pytest

from dthreading.wire.versions import EMBEDDED_VERSION
from replicas.machine.log_commands import Delete
from tests.replicas.machine.harness import Client, bench_of
from tests.system.programs import Programs
from tests.system.released import revisions

TOKEN = 5

REPLAY_WITH_BUG = """
    import pickle
    from unittest import mock
    from replicas.machine.audit import AuditCursor, AuditDigester
    from replicas.machine.core import Machine
    with open("log", "rb") as file: start, (*before, release, deletion) = pickle.load(file)
    machine = Machine.restore([start])
    for entry in before:
        machine.apply(entry)
    with mock.patch.object(Machine, "remove_holder", side_effect=ZeroDivisionError):
        assert machine.apply(release).faults
    replies = machine.apply(deletion).replies
    digester = AuditDigester(machine, AuditCursor().next(machine))
    assert digester.step(1_000_000)
    say(f"{replies}, {digester.parts.hex()}")
"""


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
    bench = bench_of(EMBEDDED_VERSION)
    start, first = bench.machine.dump(), len(bench.log)
    release(bench.open())
    bench.do(Delete("n", "fragile"))
    (tmp_path / "log").write_bytes(pickle.dumps((start, bench.log[first:])))
    with Programs(revisions.environment(previous_release), tmp_path) as programs:
        expected = programs(REPLAY_WITH_BUG).hears()
    with Programs(revisions.environment(revisions.ROOT), tmp_path) as programs:
        programs(REPLAY_WITH_BUG).ends(says=(expected,))
