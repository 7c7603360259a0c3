# SPDX-License-Identifier: Apache-2.0
"""Restarted programs reacquire locks at once, stopped ones continue, and a daemon holds only what it acquires."""

import os
import shutil
import signal
import subprocess
import sys
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.system.programs import (
    Group,
    Program,
    Programs,
    processes_with,
    temporary_home,
    unconfigured_environment,
    until,
)

NEVER = "600"
"""A lease that no test waits for."""

TRY = """
    lock = threading.Lock(name="only one")
    say(lock.acquire(blocking=False))
"""


@pytest.fixture
def alone(tmp_path: Path) -> Iterator[Programs]:
    """Starts programs with nothing configured."""
    with (
        temporary_home() as home,
        Programs(unconfigured_environment(home, DTHREADING_LEASE=NEVER), tmp_path) as programs,
    ):
        yield programs


@pytest.mark.parametrize("group_is", ["embedded", "configured"])
def test_reexecuted_program_reacquires_lock_immediately(group_is: str, request: pytest.FixtureRequest) -> None:
    again = """
    if len(sys.argv) < 3:
        os.execve(sys.executable, [sys.executable, *sys.argv, "again"], dict(os.environ))
    """
    start = request.getfixturevalue("alone" if group_is == "embedded" else "start")
    start(TRY + again, DTHREADING_LEASE=NEVER).ends(says=("True", "True", "True"))


def test_holder_that_execs_other_program_frees_lock(alone: Programs) -> None:
    alone(TRY + "    os.execvp('cat', ['cat'])\n").hears("True")
    alone("say(threading.Lock(name='only one').acquire())", script="next").ends(says=("True",))


def contained(start: Programs, lines: str, *, booted_anew: bool = False) -> Program:
    """Start a program as the first process of a new container, which ends when that process is killed."""
    unshare = [shutil.which("unshare") or "false", "-Urpf", "--mount-proc", "--kill-child"]
    if subprocess.run([*unshare, "true"], check=False, capture_output=True).returncode:
        pytest.skip("this machine makes no namespaces")
    boot = start.folder / "boot_id"
    boot.write_text(f"{uuid.uuid4()}\n")
    first = f"mount --bind {boot} /proc/sys/kernel/random/boot_id && " if booted_anew else ""
    command = [*unshare, "sh", "-c", f'{first}exec "$@"', "sh", sys.executable]
    enter = f"import os, sys; os.execv({command[0]!r}, {command!r} + sys.argv[1:])"
    return start(lines, options=("-c", enter), DTHREADING_LEASE=NEVER)


@pytest.mark.parametrize("booted_anew", [False, True])
def test_restarted_container_acquires_lock_immediately(alone: Programs, booted_anew: bool) -> None:
    """The embedded group ended with the previous container."""
    first = contained(alone, TRY + "    told()\n")
    first.hears("True")
    first.kill()
    until(lambda: not processes_with("--embedded", alone.environment["HOME"]))
    contained(alone, TRY, booted_anew=booted_anew).ends(says=("True",))


@pytest.mark.deep
def test_reboot_ends_unnamed_and_temporary_data_only(alone: Programs) -> None:
    lines = """
    unnamed = threading.Set()
    temporary = threading.Set(name="temporary", temporary=True)
    say(unnamed.add(1), temporary.add(1), threading.Set(name="named").add(1))
    """.rstrip(" ")
    first = contained(alone, lines + "    told()\n")
    first.hears("True True True")
    first.kill()
    until(lambda: not processes_with("--embedded", alone.environment["HOME"]))
    contained(alone, lines, booted_anew=True).ends(says=("True True False",), complains="Set 'program.unnamed' (1)")


def test_embedded_replica_stops_cleanly_at_end_of_login(alone: Programs) -> None:
    home = alone.environment["HOME"]
    holder = alone("    import signal\n    signal.signal(signal.SIGHUP, signal.SIG_DFL)" + TRY + "    told()\n")
    holder.hears("True")
    holder.stop()
    (replica,) = processes_with("--embedded", home)
    for number in signal.SIGSTOP, signal.SIGTERM, signal.SIGHUP, signal.SIGCONT:
        os.kill(replica, number)
    until(lambda: not processes_with("--embedded", home))
    (folder,) = Path(home).glob(".local/state/dthreading/*/replica")
    assert folder.with_name("log").read_text().endswith("stopped\n")


@pytest.mark.parametrize("holder_is", ["in a container", "without descriptors"])
def test_live_holder_keeps_lock_across_replica_restart(alone: Programs, holder_is: str) -> None:
    """The holder cannot send anything: its main thread blocks in C code and lets no other thread run."""
    first = contained(alone, TRY.replace("only one", "another") + "    told()\n")
    first.hears("True")
    replicas = set(processes_with("--embedded", alone.environment["HOME"]))
    stands = "    import ctypes\n    say('stands')\n    ctypes.PyDLL(None).getchar()\n"
    if holder_is == "in a container":
        holder = contained(alone, TRY + stands)
    else:
        holder = alone(TRY + "    os.closerange(3, 1024)\n" + stands)
    holder.hears("True", "stands")
    first.kill()
    until(lambda: replicas.isdisjoint(processes_with("--embedded", alone.environment["HOME"])))
    alone(TRY).ends(says=("False",))


def test_replica_outside_container_detects_container_exit(group: Group, start: Programs) -> None:
    first = contained(start, TRY + "    told()\n")
    first.hears("True")
    first.kill()
    group.until_free("only one")


@pytest.mark.parametrize("kind", ["Lock", "RLock", "Semaphore"])
@pytest.mark.deep
def test_stopped_holder_keeps_uncontended_lock(group: Group, start: Programs, kind: str) -> None:
    """It keeps the same fence, and another of its threads keeps waiting."""
    holder = start(
        f"""
        lock, news = threading.{kind}(name="kept"), threading.Event(name="news")
        waiter = threading.Thread(target=lambda: say(news.wait()))
        with lock:
            fence = getattr(lock, "fence", None)
            waiter.start()
            told()
            say(getattr(lock, "fence", None) == fence)
            waiter.join()
        """,
        DTHREADING_LEASE=2,
        DTHREADING_PATIENCE=60,
    )
    group.until_waiting("news", 1)
    holder.stop()
    later = start("threading.Lock(name='later').locked()\nsay('here')\ntold()", script="later", DTHREADING_LEASE=3)
    later.hears("here")
    later.stop()
    until(lambda: not any(row["label"].endswith(f":{later.pid}") for row in group.cluster.leader().ask("sessions")))
    holder.go_on()
    holder.tell()
    holder.hears("True")
    # Until its next keepalive, the holder is still in its grace period, which another process's call would end.
    until(
        lambda: not any(row.keys() & {"lease_left_s", "is_stopped"} for row in group.cluster.leader().ask("sessions"))
    )
    other = f"say(threading.{kind}(name='kept').acquire(blocking=False))\nthreading.Event(name='news').set()"
    start(other, script="other").ends(says=("False",))
    holder.ends(says=("True",), complains=None)


DAEMONS = {
    "double fork": """
    if os.fork():
        os._exit(0)
    os.setsid()
    if os.fork():
        sys.exit()
    os.closerange(3, 1024)
    """,
    "python-daemon": """
    import daemon
    daemon.DaemonContext(detach_process=True, stdin=sys.stdin, stdout=sys.stdout, stderr=sys.stderr).open()
    """,
}


@pytest.mark.parametrize("way", DAEMONS)
def test_daemon_inherits_no_holds_and_keeps_its_own(alone: Programs, way: str) -> None:
    then = """
    try:
        lock.release()
    except threading.LockLost:
        say("LockLost")
    with lock:
        say("holds")
        told()
    say("done")
    """
    daemon = alone(TRY + DAEMONS[way].rstrip() + then, script="service")
    daemon.hears("True", "LockLost", "holds")
    alone(TRY).ends(says=("False",))
    daemon.tell()
    daemon.hears("done")
    alone(TRY).ends(says=("True",))
    assert not daemon.complaints()


def test_daemon_that_does_not_fork_keeps_lock(alone: Programs) -> None:
    """As under systemd, it only closes all descriptors."""
    then = """
    import daemon
    with daemon.DaemonContext(detach_process=False, stdin=sys.stdin, stdout=sys.stdout, stderr=sys.stderr):
        say(lock.locked())
        told()
        lock.release()
    """
    daemon = alone(TRY + then, script="service", DTHREADING_LEASE=10)
    daemon.hears("True", "True")
    alone(TRY).ends(says=("False",))
    daemon.tell()
    daemon.ends()
