# SPDX-License-Identifier: Apache-2.0
"""The embedded group without any configuration, for all kinds of programs and home directories."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster import ROOT
from tests.system.programs import (
    Programs,
    end_embedded,
    processes_with,
    state_of,
    temporary_home,
    unconfigured_environment,
    until,
)


@pytest.fixture
def home() -> Iterator[Path]:
    with temporary_home() as folder:
        yield folder


@pytest.fixture
def start(home: Path, tmp_path: Path) -> Iterator[Programs]:
    programs = Programs(unconfigured_environment(home, PYTHONPATH=str(ROOT)), tmp_path)
    yield programs
    programs.close()


def replicas(home: Path) -> list[int]:
    return [pid for pid in processes_with("replicas.cli", "--embedded", str(home)) if state_of(pid) not in {"", "Z"}]


COUNT = """
    lock = threading.Lock()
    for _ in range(20):
        with lock:
            number = int(open("number").read()) if os.path.exists("number") else 0
            with open("number", "w") as file: file.write(str(number + 1))
    say("done")
"""


def test_concurrent_programs_share_one_embedded_group(home: Path, start: Programs) -> None:
    programs = [start(COUNT, script="count") for _ in range(4)]
    for program in programs:
        program.ends(says=("done",))
    assert (start.folder / "number").read_text() == "80"
    until(lambda: len(replicas(home)) == 1)


def test_embedded_group_starts_for_each_way_to_run_python(home: Path, start: Programs) -> None:
    """The ways are a script, -c, a module, a package, standard input, and an interactive session."""
    folder = start.folder
    (folder / "pkg").mkdir()
    text = "import dthreading\nlock = dthreading.Lock()\nwith lock:\n    print(lock.name, flush=True)\n\n"
    (folder / "pkg" / "__init__.py").write_text("")
    (folder / "pkg" / "__main__.py").write_text(text)
    (folder / "alone.py").write_text(text)
    path = {"PYTHONPATH": f"{ROOT}:{folder}"}
    start.run(["-m", "pkg"], **path).ends(says=("pkg.__main__.lock",))
    start.run(["-m", "alone"], **path).ends(says=("alone.lock",))
    start.run([str(folder / "alone.py")]).ends(says=("alone.lock",))
    start.run(["alone.py"]).ends(says=("alone.lock",))
    start.run(["-c", text]).ends(says=("__main__.lock",))
    for options in (["-"], ["-i"]):
        done = subprocess.run(
            [sys.executable, *options], input=text, cwd=folder, env=start.environment, capture_output=True, text=True,
            timeout=60, check=False,
        )  # fmt: skip
        assert done.returncode == 0, done.stderr
        assert done.stdout.strip().endswith("__main__.lock")
        assert "Error" not in done.stderr


def test_user_modules_do_not_shadow_replica_imports(home: Path, start: Programs) -> None:
    """A user's own `replicas` or `secrets`, or an installed backport of argparse, does not break the program, so it
    must not break its group.
    """
    beside, own = start.folder / "site", start.folder / "own"
    shutil.copytree(ROOT / "dthreading", beside / "dthreading")
    shutil.copytree(ROOT / "replicas", beside / "replicas")
    own.mkdir()
    for path in (beside / "argparse.py", beside / "asyncio.py", own / "replicas.py", own / "asyncio.py"):
        path.write_text("raise SyntaxError('not for you')\n")
    text = f"import sys; sys.path.append({str(beside)!r}); import dthreading; dthreading.Lock(name='x').acquire()"
    start.run(["-c", text], PYTHONPATH=str(own)).ends()


def test_terminal_ctrl_c_does_not_reach_embedded_group(home: Path, start: Programs) -> None:
    """Ctrl-C goes to the whole process group, which includes the program's children but not its replica."""
    program = start("""
        lock = threading.Lock(name="x")
        lock.acquire()
        try:
            say("holds")
            queue.Queue(name="q").get()
        except KeyboardInterrupt:
            assert lock.locked()
            say("still there")
    """)
    program.hears("holds")
    (replica,) = replicas(home)
    assert os.getpgid(replica) != os.getpgid(program.pid)
    os.killpg(program.pid, signal.SIGINT)
    program.ends(says=("still there",))
    assert replicas(home) == [replica]


def test_embedded_group_outlives_program_that_started_it(home: Path, start: Programs) -> None:
    first = start("threading.Lock(name='x').acquire(); say('holds'); told()", DTHREADING_NAMESPACE="ours")
    first.hears("holds")
    second = start(
        """
        items = queue.Queue(name="q")
        say("ready")
        say(items.get())
    """,
        script="second",
        DTHREADING_NAMESPACE="ours",
    )
    second.hears("ready")
    first.kill()
    third = start("queue.Queue(name='q').put('item')", script="third", DTHREADING_NAMESPACE="ours")
    third.ends()
    second.ends(says=("item",))


def test_killed_embedded_group_restarts_with_its_state(home: Path, start: Programs) -> None:
    # A long lease, so that it is not in jeopardy on a busy machine.
    named = {"DTHREADING_NAMESPACE": "ours", "DTHREADING_LEASE": "120"}
    holder = start(
        """
        lock, items = threading.Lock(name="x"), queue.Queue(name="q")
        lock.acquire()
        fence = lock.fence
        items.put("kept")
        say("holds")
        told()
        assert lock.fence == fence
        lock.release()
    """,
        script="holder",
        **named,
    )
    holder.hears("holds")
    waiter = start("say('waits'); say(threading.Lock(name='x').acquire())", script="waiter", **named)
    waiter.hears("waits")
    for _ in range(2):
        killed = replicas(home)  # there may be several, while the losers of the race for the directory exit
        for pid in killed:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        until(lambda killed=killed: set(replicas(home)) - set(killed))
    other = start("say(queue.Queue(name='q').get(), threading.Lock(name='x').acquire(False))", script="other", **named)
    other.ends(says=("kept False",))
    holder.tell()
    holder.ends()
    waiter.ends(says=("True",))


def test_embedded_group_exits_when_idle_and_restarts_on_demand(home: Path, start: Programs) -> None:
    """It exits five seconds after the last session if all objects are in their initial state, and otherwise stays."""
    start("with threading.Lock(name='x'): say('done')").ends(says=("done",))
    until(lambda: not replicas(home))
    sockets = list(home.rglob("socket"))
    assert not sockets, "the socket must be removed when the group exits"
    start("queue.Queue(name='q').put('kept')", script="kept").ends()
    start("say(queue.Queue(name='q').get())", script="kept").ends(says=("kept",))


def test_status_and_locks_commands_show_embedded_group(home: Path, start: Programs) -> None:
    holder = start("threading.Lock(name='x').acquire(); say('holds'); told()", script="holder")
    holder.hears("holds")
    status = start.run(["-m", "dthreading.commands", "status", "--json"])
    seen = json.loads("\n".join(_lines(status)))
    (replica,) = seen["replicas"]
    assert replica["role"] == "leader"
    assert replica["sessions"] == 1
    locks = start.run(["-m", "dthreading.commands", "locks"])
    lines = _lines(locks)
    assert "holder.py" in lines[1]
    assert str(holder.pid) in lines[1]


def _lines(program) -> list[str]:
    done = program.process.wait(60)
    assert done == 0, program.complaints()
    return program._rest().splitlines()


def test_commands_do_not_start_embedded_group(start: Programs) -> None:
    """A command reports that the group is not running, and what that means."""
    status = start.run(["-m", "dthreading.commands", "status"])
    assert status.process.wait(60) == 1
    assert "did not answer" in status.complaints()
    assert "Traceback" not in status.complaints()


def test_state_path_too_long_for_unix_socket_works(home: Path, start: Programs) -> None:
    deep = home / ("deep" * 12) / ("deeper" * 10)
    deep.mkdir(parents=True)
    programs = [start(COUNT, script="count", XDG_STATE_HOME=str(deep)) for _ in range(2)]
    for program in programs:
        program.ends(says=("done",))
    until(lambda: len(replicas(home)) == 1)


@pytest.mark.parametrize("odd", ["a home with blanks", "hömé", "%s$HOME;'\"", "-n"])
def test_unusual_home_directory_names_work(home: Path, start: Programs, odd: str) -> None:
    place = home / odd
    place.mkdir()
    start(COUNT, HOME=str(place)).ends(says=("done",))


@pytest.mark.parametrize("value", ["", "relative/path"])
def test_relative_or_empty_xdg_state_home_is_ignored(home: Path, start: Programs, value: str) -> None:
    """The XDG specification treats an empty value as unset, and ignores a relative one."""
    start(COUNT, XDG_STATE_HOME=value).ends(says=("done",))
    start(COUNT, script="other", XDG_STATE_HOME=None).ends(says=("done",))
    until(lambda: len(replicas(home)) == 1)
    assert not (start.folder / "relative").exists()


@pytest.mark.skipif(os.getuid() == 0, reason="root may write anywhere")
def test_read_only_home_gets_clear_error(home: Path, start: Programs) -> None:
    home.chmod(0o500)
    try:
        start(COUNT).ends(1, complains="cannot be made")
    finally:
        home.chmod(0o700)


def test_home_that_is_not_a_directory_gets_clear_error(home: Path, start: Programs) -> None:
    """This simulates an unwritable home in a way that also works for root."""
    file = home / "file"
    file.write_text("")
    program = start(
        """
        try:
            with threading.Lock(name="x"): pass
        except threading.GroupUnreachable as error:
            say(error)
    """,
        HOME=str(file),
    )
    said = program.hears()
    assert str(file) in said
    assert "XDG_STATE_HOME" in said
    assert "DTHREADING_SERVERS" in said
    program.ends()


def test_private_objects_survive_fork_without_home(home: Path, start: Programs) -> None:
    """They cannot be shared, so parent and child each keep their own copy, as in the standard library."""
    file = home / "file"
    file.write_text("")
    program = start(
        """
        def main():
            locks, line = [threading.Lock(), threading.RLock()], queue.Queue()
            line.put("first")
            with locks[0]:
                pass
            if not os.fork():
                for lock in locks:
                    with lock:
                        assert lock.locked()
                os._exit(7)
            say(os.waitstatus_to_exitcode(os.wait()[1]))
            for lock in locks:
                with lock:
                    say(lock.acquire(timeout=0.001))
            say(line.get())
        main()
    """,
        HOME=str(file),
    )
    program.ends(says=("7", "False", "True", "first"), complains="3 private objects could not be shared before a fork")


def test_state_directory_open_to_others_is_refused(home: Path, start: Programs) -> None:
    start(COUNT).ends(says=("done",))
    end_embedded(home)
    (folder,) = (home / ".local" / "state" / "dthreading").iterdir()
    folder.chmod(0o755)
    program = start("threading.Lock(name='x').acquire()")
    program.ends(1, complains=f"others may enter the folder {folder} of the embedded group: run chmod 700 on it")


def test_empty_environment_and_closed_stdio_work(home: Path, start: Programs) -> None:
    """This is how a cron job or a daemon runs."""
    script = start.folder / "bare.py"
    script.write_text("import dthreading\nwith dthreading.Lock(name='x'):\n    open('ran', 'w').close()\n")
    command = f"exec '{sys.executable}' '{script}' <&- >&- 2>&-"
    bare = {"HOME": str(home), "PYTHONPATH": str(ROOT)}
    done = subprocess.run(["/bin/sh", "-c", command], cwd=start.folder, env=bare, timeout=60, check=False)
    assert done.returncode == 0
    assert (start.folder / "ran").exists()
    until(lambda: len(replicas(home)) == 1)


def test_corrupt_data_directory_is_reported_to_client(home: Path, start: Programs) -> None:
    start(COUNT).ends(says=("done",))
    end_embedded(home)
    (folder,) = (home / ".local" / "state" / "dthreading").iterdir()
    for path in folder.rglob("log-*"):
        path.write_bytes(b"\xff" * 4096 + path.read_bytes()[4096:])
    program = start("threading.Lock(name='x').acquire()", DTHREADING_LEASE="5")
    program.ends(1, complains=f"The data in {folder / 'replica'} is damaged")


def test_damage_reaches_a_waiting_program_and_a_new_one_despite_a_stale_socket(home: Path, start: Programs) -> None:
    waiting = start("jobs = queue.Queue(name='jobs'); jobs.put(1); say(jobs.get()); jobs.get()", DTHREADING_LEASE="3")
    waiting.hears("1")
    (folder,) = (home / ".local" / "state" / "dthreading").iterdir()
    (replica,) = replicas(home)
    os.kill(replica, signal.SIGSTOP)  # so that it does not write the file again
    (folder / "replica" / "identity").write_bytes(b"")
    os.kill(replica, signal.SIGKILL)
    damage = f"The identity file of {folder / 'replica'} is damaged"
    waiting.ends(1, complains=damage)
    start("threading.Lock(name='x').acquire()").ends(1, complains=damage)
    assert (folder / "log").read_text().count(damage) == 2, "one start for each program"


def test_replica_startup_failure_is_reported_to_client(home: Path, start: Programs, tmp_path: Path) -> None:
    """With a broken installation, the error gives the end of the traceback and where to find the rest."""
    broken = tmp_path / "broken"
    shutil.copytree(ROOT / "dthreading", broken / "dthreading")
    (broken / "replicas").mkdir()
    (broken / "replicas" / "__init__.py").write_text("import something_that_is_missing\n")
    program = start("threading.Lock(name='x').acquire()", PYTHONPATH=str(broken), DTHREADING_LEASE="20")
    program.ends(1, complains="No module named 'something_that_is_missing'")
    assert str(home / ".local" / "state" / "dthreading") in program.complaints()


TELL_WHY = """
    try:
        with threading.Lock(name="x"): pass
    except threading.GroupUnreachable as error:
        say(error)
"""


def test_full_disk_is_reported_to_client(home: Path, start: Programs) -> None:
    """This works although nothing can be written to the log."""
    limit = "    import resource; resource.setrlimit(resource.RLIMIT_FSIZE, (0, 0))"
    program = start(limit + TELL_WHY, DTHREADING_LEASE="5")
    said = program.hears()
    assert "did not start" in said
    assert "File too large" in said
    program.ends()


def test_removed_interpreter_is_reported_to_client(home: Path, start: Programs) -> None:
    """The program's own interpreter is gone, for example because its virtual environment was recreated."""
    program = start("    sys.executable = '/nowhere/bin/python'" + TELL_WHY, DTHREADING_LEASE="5")
    said = program.hears()
    assert "did not start" in said
    assert "/nowhere/bin/python" in said
    program.ends()


def test_group_outlives_environment_that_started_it(home: Path, start: Programs, tmp_path: Path) -> None:
    old = tmp_path / "old"
    for package in ROOT / "dthreading", ROOT / "replicas":
        shutil.copytree(package, old / package.name)
    with Programs(unconfigured_environment(home, PYTHONPATH=str(old)), tmp_path) as first:
        first("threading.Dict(name='cache')['a'] = 1", script="first").ends()
    old.rename(tmp_path / "renamed")
    source = """
        from dthreading.objects import named
        from dthreading.objects.ready import Claim
        with threading.Lock(name="held"):
            say(bool(named("export", Claim).take(60)), threading.Dict(name="cache")["a"])
    """
    start(source, script="second").ends(says=("True 1",))


def test_times_to_live_go_on_across_restart_of_embedded_group(home: Path, start: Programs) -> None:
    names = "import time; cache = threading.Dict(name='cache')\n"
    start(
        names + "cache.set('long', 0, ttl=1e6); cache['due'] = time.monotonic() + 2; cache.set('short', 0, ttl=2)"
    ).ends()
    for pid in replicas(home):
        os.kill(pid, signal.SIGKILL)
    until(lambda: not replicas(home))
    start(names + "while 'short' in cache: time.sleep(0.05)\nsay(cache['due'] <= time.monotonic(), *cache)").ends(
        says=("True long due",)
    )
