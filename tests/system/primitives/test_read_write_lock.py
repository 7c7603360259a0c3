# SPDX-License-Identifier: Apache-2.0
"""ReadWriteLock among processes that die, fork, and are looked at by an operator."""

import json
from pathlib import Path

import pytest

from tests.command_runner import run
from tests.system.processes.test_fork import QUIET
from tests.system.programs import Group, Programs, temporary_home, unconfigured_environment

HOLDER = """
    side = getattr(threading.ReadWriteLock(name=sys.argv[1]), sys.argv[2])
    try:
        with side:
            say("inside")
            told()
    except threading.LockLost:
        say("lost")
"""


@pytest.mark.parametrize(("first", "second"), [("reader", "writer"), ("writer", "reader")])
def test_killed_holder_frees_read_write_lock(group: Group, start: Programs, first: str, second: str) -> None:
    holder = start(HOLDER, "x", first)
    holder.hears("inside")
    waiter = start(HOLDER, "x", second)
    group.until_waiting("x", 1)
    holder.kill()
    waiter.hears("inside")


def test_operator_lists_readers_and_forces_release(group: Group, start: Programs) -> None:
    def typed(*words: str) -> str:
        done = run(["-m", "dthreading.commands", *words], group.environment())
        assert done.returncode == 0, done.stderr
        return done.stdout

    readers = [start(HOLDER, "prices", "reader", DTHREADING_LEASE=120) for _ in range(2)]
    for reader in readers:
        reader.hears("inside")
    writer = start(HOLDER, "prices", "writer", DTHREADING_LEASE=120)
    group.until_waiting("prices", 1)
    for shown in typed("locks", "prices"), typed("why", "prices"):
        assert shown.count(" in ReadWriteLock.reader") == 2
        assert shown.count(" in ReadWriteLock.writer.acquire") == 1
    taken = json.loads(typed("release", "--force", "--json", "prices"))
    assert len({party["session"] for party in (taken["taken_from"], *taken["also_from"])}) == 2
    writer.hears("inside")
    for reader in readers:
        reader.tell()
        reader.ends(says=("lost",))


@pytest.mark.parametrize("name", ["x", None])
def test_forked_child_shares_lock_but_holds_nothing(start: Programs, name: str | None) -> None:
    program = start(
        f"""
        def main():
            held, free = threading.ReadWriteLock(name={name!r}), threading.ReadWriteLock()
            held.reader.acquire()
            if not os.fork():
                assert free.writer.acquire(blocking=False) and not held.writer.acquire(blocking=False)
                try:
                    held.reader.release()
                except threading.LockLost:
                    say("the parent's")
                os.write(pipe[1], b".")
                with held.writer:
                    say("child")
                sys.exit(0)
            os.read(pipe[0], 1)
            assert free.writer.locked()
            held.reader.release()
            assert os.wait()[1] == 0
        pipe = os.pipe()
        main()
        """,
        options=QUIET,
        DTHREADING_NAMING="auto",
    )
    program.ends(says=("the parent's", "child"))


def test_embedded_group_supports_read_write_lock_on_first_call(tmp_path: Path) -> None:
    with temporary_home() as home, Programs(unconfigured_environment(home), tmp_path) as start:
        program = start(HOLDER, "x", "writer")
        program.hears("inside")
        program.tell()
        program.ends()
