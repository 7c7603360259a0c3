# SPDX-License-Identifier: Apache-2.0
"""The embedded group takes nothing from a stopped process that it has received, and lets it block nobody otherwise."""

import os
import re
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster import ROOT
from tests.system.programs import (
    Program,
    Programs,
    end_embedded,
    processes_with,
    temporary_home,
    unconfigured_environment,
    until,
)

STOPPED = "which is stopped or in a long C call"

OBJECTS = """
    lock, permits, jobs = threading.Lock(name="l"), threading.Semaphore(1, name="s"), queue.Queue(name="q")
    told_of = threading.Condition(threading.RLock(name="r"), name="c")
"""


@pytest.fixture
def home() -> Iterator[Path]:
    with temporary_home() as folder:
        yield folder


@pytest.fixture
def start(home: Path, tmp_path: Path) -> Iterator[Programs]:
    environment = unconfigured_environment(home, PYTHONPATH=str(ROOT), DTHREADING_NAMESPACE="ours")
    with Programs(environment | {"DTHREADING_LEASE": "60"}, tmp_path) as programs:
        programs(OBJECTS + "    threading.Event(name='keeps the group running').set()").ends()
        yield programs


def short_lived(start: Programs, lines: str, *arguments: str) -> Program:
    """Starts a program with a short lease, which ends at once if it loses its session."""
    return start(
        OBJECTS + "    threading.configure(on_lost='exit')" + lines, *arguments, script="stopped", DTHREADING_LEASE="1"
    )


def shown(start: Programs, *command: str) -> str:
    program = start.run(["-m", "dthreading", *command])
    program.process.wait()
    return program._rest()


HOLDS = """
    jobs.put("job")
    with lock, permits, jobs.task():
        say("holds")
        told()
    say("has left")
"""


@pytest.mark.parametrize("restarts", [False, True])
def test_holder_keeps_everything_and_its_waiter_is_told(start: Programs, home: Path, restarts: bool) -> None:
    holder = short_lived(start, HOLDS)
    holder.hears("holds")
    holder.stop()
    if restarts:
        end_embedded(home, signal.SIGKILL)
    waiter = start(OBJECTS + "    with lock: say('has its turn')")
    until(lambda: STOPPED in waiter.complaints())
    start(OBJECTS + "    say(permits.acquire(False), jobs.qsize())", script="rival").ends(says=("False 0",))
    for command in ("why", "l"), ("sessions",), ("top",):
        text = shown(start, *command)
        assert "stopped or" in text
        assert not re.search("lease ends|ends in", text)
    holder.go_on()
    holder.tell()
    holder.ends(says=("has left",))
    waiter.ends(says=("has its turn",), complains=STOPPED)


@pytest.mark.parametrize("has_fence", [False, True])
def test_holder_is_promised_its_session_again_after_a_reconnection(
    start: Programs, home: Path, has_fence: bool
) -> None:
    """A session that has been granted a fence reconnects with another message than one that has not."""
    lines = """
    from dthreading._client.transport import runtime
    jobs.put("job")
    with lock if sys.argv[1] == "True" else jobs.task():
        say("holds")
        told()
        jobs.qsize()
        say(runtime.client().service.session.is_promised)
    """
    holder = start(OBJECTS + lines, str(has_fence))
    holder.hears("holds")
    end_embedded(home, signal.SIGKILL)
    holder.tell()
    holder.ends(says=("True",))


RELEASES = {
    "thread": """
    with lock if sys.argv[1] == "lock" else permits if sys.argv[1] == "permit" else jobs.task():
        wait_for_outage()
""",
    "task": """
    import dthreading.asyncio as asyncio
    async def main():
        async with asyncio.Lock(name="l"), asyncio.Semaphore(1, name="s"), asyncio.Queue(name="q").task():
            wait_for_outage()
        say("has left")
        await asyncio.to_thread(told)
    asyncio.run(main())
""",
}


@pytest.mark.parametrize(
    ("user", "held"),
    [
        ("thread", "lock"),
        pytest.param("thread", "permit", marks=pytest.mark.deep),
        pytest.param("thread", "job", marks=pytest.mark.deep),
        ("task", "all"),
    ],
)
def test_release_outlasts_a_stop_of_the_replica(start: Programs, home: Path, user: str, held: str) -> None:
    """The session outlasts that stop too, so a release that gave up would leave its lock held for ever."""
    lines = """
    from dthreading._client.transport import runtime

    def wait_for_outage():
        say("holds")
        while not runtime.client().outage_s:
            time.sleep(0.01)
        threading.Timer(5, say, ["has waited for longer than a lease and the patience"]).start()

    if sys.argv[1] in {"job", "all"}:
        jobs.put("job")
"""
    ending = "    say('has left')\n    told()" if user == "thread" else ""
    holder = short_lived(start, lines + RELEASES[user] + ending, held)
    holder.hears("holds")
    (replica,) = processes_with("--embedded", str(home))
    os.kill(replica, signal.SIGSTOP)
    try:
        until(lambda: holder.hears().startswith("has waited"))
    finally:
        os.kill(replica, signal.SIGCONT)
    start(OBJECTS + "    with lock, permits: jobs.join()", script="rival").ends(complains=None)
    assert holder.process.poll() is None, holder.complaints()


def test_advised_command_frees_the_lock_of_a_stopped_holder(start: Programs) -> None:
    holder = short_lived(start, HOLDS)
    holder.hears("holds")
    holder.stop()
    waiter = start(OBJECTS + "    with lock: say('has its turn')")
    until(lambda: STOPPED in waiter.complaints())
    (command,) = re.findall("`dthreading (.*)`", waiter.complaints())
    shown(start, *command.split())
    waiter.ends(says=("has its turn",), complains=STOPPED)


WAITS = {
    "thread": """
    with permits:
        with lock:
            say("has the lock")
""",
    "task": """
    import dthreading.asyncio as asyncio
    async def main():
        async with asyncio.Semaphore(1, name="s"), asyncio.Lock(name="l"):
            say("has the lock")
    asyncio.run(main())
""",
}


@pytest.mark.parametrize(("waits", "restarts"), [("thread", False), ("task", False), ("thread", True)])
def test_waiter_loses_its_unread_grant_but_not_its_permit(
    start: Programs, home: Path, waits: str, restarts: bool
) -> None:
    first = start(
        OBJECTS + "    for _ in 'ab':\n        with lock: say('holds'), told()\n    say(permits.acquire(False))"
    )
    first.hears("holds")
    waiter = short_lived(start, WAITS[waits])
    until(lambda: "stopped.py" in shown(start, "why", "l"))
    waiter.stop()
    if restarts:  # the next replica has never heard from the waiter, and must find its marks
        end_embedded(home, signal.SIGKILL)
    first.tell()
    first.hears("holds")
    first.tell()
    first.ends(says=("False",))
    waiter.go_on()
    waiter.ends(says=("has the lock",))


def test_notified_waiter_passes_the_lock_on_and_returns_later(start: Programs) -> None:
    lines = """
    with told_of, told_of:
        say("waits")
        say(told_of.wait())
    """
    waiter = short_lived(start, lines)
    waiter.hears("waits")
    notifier = start(OBJECTS + "    for _ in 'ab':\n        with told_of: say('holds'), told(), told_of.notify()")
    notifier.hears("holds")
    waiter.stop()
    notifier.tell()
    notifier.hears("holds")
    waiter.go_on()
    notifier.tell()
    notifier.ends()
    waiter.ends(says=("True",))


KEEPS = """
    lock.locked()
    while lock._dthreading_impl.holds.kept is None or not lock._dthreading_impl.holds.kept.is_agreed:
        with lock:
            pass
    if sys.argv[1] == "inside":
        lock.acquire()
    say("stops")
    os.kill(os.getpid(), signal.SIGSTOP)
    if sys.argv[1] == "inside":
        lock.release()
    say(lock.acquire(False))
"""


@pytest.mark.parametrize("where", ["inside", "outside"])
def test_kept_lock_is_lost_only_if_no_thread_is_inside(start: Programs, where: str) -> None:
    keeper = start(OBJECTS + KEEPS, where, script="keeper", DTHREADING_LEASE="3")
    keeper.hears("stops")
    rival = start(OBJECTS + "    say(lock.acquire(False))\n    told()", DTHREADING_LEASE="1")
    rival.hears(str(where == "outside"))
    keeper.go_on()
    keeper.ends(says=(str(where == "inside"),))


def test_files_of_marks_go_with_their_sessions(start: Programs, home: Path) -> None:
    program = start(OBJECTS + "    say(lock.locked())\n    told()")
    program.hears("False")
    (folder,) = home.glob(".local/state/dthreading/*/marks")
    assert any(folder.iterdir())
    program.kill()
    until(lambda: not any(folder.iterdir()))


def test_no_process_maps_a_file_on_disk_for_writing(start: Programs, home: Path) -> None:
    """On a full disk with btrfs or XFS, a write to such a mapping kills the process with SIGBUS."""
    program = start(OBJECTS + "    with lock: say(threading.Event(name='e').is_set()), told()")
    program.hears("False")
    for pid in program.pid, *processes_with("--embedded", str(home)):
        mappings = Path(f"/proc/{pid}/maps").read_text().splitlines()
        writable = [line for line in mappings if " rw-s " in line]
        assert writable
        assert all(re.search(" /(dev/shm/|memfd:|dev/zero)", line) for line in writable), writable


def test_marks_are_closed_in_a_forked_child_and_with_the_client(start: Programs) -> None:
    lines = """
    from dthreading._client.transport import runtime

    def count_marks():
        return sum("/dev/shm/" in os.path.realpath(each) for each in os.scandir("/proc/self/fd"))

    lock.locked()
    if not os.fork():
        say(count_marks())
        os._exit(0)
    os.wait()
    say(count_marks())
    runtime.client().close()
    say(count_marks())
    """
    start(OBJECTS + lines).ends(says=("0", "1", "0"))


def test_holder_that_has_closed_its_marks_keeps_its_lock(start: Programs) -> None:
    """A program may close descriptors that it does not know, and its next file may get the same number."""
    lines = """
    with lock:
        (marks,) = [each.name for each in os.scandir("/proc/self/fd") if "/dev/shm/" in os.path.realpath(each)]
        reading, writing = os.pipe()
        os.write(writing, b"private")
        os.dup2(reading, int(marks))
        say("holds")
        told()
    say(os.read(reading, 100))
    """
    holder = short_lived(start, lines)
    holder.hears("holds")
    holder.stop()
    waiter = start(OBJECTS + "    with lock: say('has its turn')")
    until(lambda: STOPPED in waiter.complaints())
    holder.go_on()
    holder.tell()
    holder.ends(says=("b'private'",))
    waiter.ends(says=("has its turn",), complains=STOPPED)
