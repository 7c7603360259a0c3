# SPDX-License-Identifier: Apache-2.0
"""End-to-end tests of `dthreading lock`, as cron jobs and deploy scripts use it."""

import contextlib
import fcntl
import os
import pty
import shlex
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from dthreading._system import processes
from dthreading.commands.lock import _label
from dthreading.wire.auth.keys import make_keys
from tests.cluster import ROOT, Cluster
from tests.command_runner import TIMEOUT_S, run
from tests.system.programs import temporary_home, unconfigured_environment

HOLDS = 'echo "has ${DTHREADING_FENCE-no fence}"; read line'
"""Until it is told a line."""

Start = Callable[..., subprocess.Popen[str]]


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1, memory=True) as one:
        yield one


@pytest.fixture
def start(cluster: Cluster, request: pytest.FixtureRequest) -> Iterator[Start]:
    """Starts `dthreading lock` with a shell script, in a namespace of this test."""
    started: list[subprocess.Popen[str]] = []
    usual = cluster.client_environment(DTHREADING_LEASE="120", DTHREADING_NAMESPACE=request.node.name)

    def lock(words: str, script: str = HOLDS, *, before: tuple[str, ...] = (), **more: Any) -> subprocess.Popen[str]:
        command = [*before, sys.executable, "-m", "dthreading.commands", "lock", *words.split()]
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        more = {"env": usual, "cwd": ROOT, "text": True, "start_new_session": True, **pipes, **more}
        started.append(subprocess.Popen([*command, "--", "sh", "-c", script], **more))
        return started[-1]

    yield lock
    for process in started:
        with process:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)


def hears(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    return process.stdout.readline().strip()


def ends(process: subprocess.Popen[str], line: str = "\n") -> tuple[int, str]:
    """Its exit status and error output, once it and all its children have exited."""
    _, said = process.communicate(line, TIMEOUT_S)
    return process.returncode, said


def typed(cluster: Cluster, *words: str) -> subprocess.CompletedProcess[str]:
    return run(["-m", "dthreading.commands", *words], cluster.client_environment(DTHREADING_LEASE="120"))


def known(cluster: Cluster, name: str) -> dict[str, Any]:
    (found,) = cluster.leader().ask("locks", name)
    return found


@contextlib.contextmanager
def full_pipe() -> Iterator[tuple[int, int]]:
    reader, writer = os.pipe()
    with os.fdopen(reader), os.fdopen(writer, "w"):
        os.write(writer, bytes(fcntl.fcntl(writer, fcntl.F_GETPIPE_SZ)))
        yield reader, writer


def test_commands_run_one_at_a_time_with_increasing_fences(start: Start, cluster: Cluster) -> None:
    first = start("line")
    fence = int(hears(first).split()[1])
    assert "is held by lock -- sh " in typed(cluster, "why", "line").stdout
    for words in "--no-wait line", "line --wait 0.05":
        code, said = ends(start(words, "echo ran >&2"))
        before, why, after = said.split("`")
        assert (code, before, after) == (75, "dthreading: 'line' is taken; ", " says by whom\n")
        assert f"--servers {cluster.servers}" in why
        assert "is held by lock -- sh " in typed(cluster, *shlex.split(why)[1:]).stdout
    leaves, second = start("line", "echo ran >&2"), start("line --wait inf")
    cluster.until(lambda: known(cluster, "line")["waiting"] == 2)
    leaves.terminate()
    assert ends(leaves) == (143, "")
    assert ends(first) == (0, "")
    assert int(hears(second).split()[1]) > fence
    assert ends(second) == (0, "")


def test_shared_limits_concurrent_commands(start: Start) -> None:
    both = [start("--shared 2 room"), start("--shared 2 room")]
    assert [hears(process) for process in both] == ["has no fence"] * 2
    assert ends(start("--shared 2 --no-wait room"))[0] == 75
    assert ends(start("--shared 3 --no-wait room")) == (0, "")
    assert ends(start("room"))[0] == 2
    assert ends(both[0]) == (0, "")
    assert ends(start("--shared 2 --no-wait room")) == (0, "")


def test_command_keeps_arguments_descriptors_and_exit_status(start: Start, cluster: Cluster, tmp_path: Path) -> None:
    assert typed(cluster, "lock", "a", "--", "echo", "--", "--wait", "-h").stdout == "-- --wait -h\n"
    with (tmp_path / "given").open("w") as given:
        script = f"echo here > /dev/fd/{given.fileno()}; exit 7"
        assert ends(start("a", script, pass_fds=[given.fileno()])) == (7, "")
    assert (tmp_path / "given").read_text() == "here\n"
    assert ends(start("a", "kill -KILL $$")) == (137, "")
    for program, status in (tmp_path / "none", 127), (tmp_path / "given", 126):
        assert typed(cluster, "lock", "--no-wait", "a", "--", str(program)).returncode == status


@pytest.mark.parametrize("words", ["a", "a --", "a --wait -1 -- true", "a --wait nan -- true", "a --shared 0 -- true"])
def test_bad_arguments_run_nothing(words: str, cluster: Cluster) -> None:
    result = typed(cluster, "lock", *words.split())
    assert result.returncode == 2
    assert "Traceback" not in result.stderr


def test_unreachable_or_refusing_group_has_own_exit_status(start: Start, cluster: Cluster, tmp_path: Path) -> None:
    """A cron job that mistook this for a busy lock would never run, and nobody would notice."""
    make_keys(tmp_path / "another")
    assert ends(start(f"a --secret-file {tmp_path}/another"))[0] == 69
    impatient = cluster.client_environment(DTHREADING_LEASE="0.5", DTHREADING_PATIENCE="0.1")
    for waiting in "--no-wait", "--wait 0.1":
        assert ends(start(f"a {waiting} --servers unix:{tmp_path}/none", env=impatient))[0] == 69


@pytest.mark.parametrize("name", ["TERM", "INT", "HUP", "USR1"])
def test_signals_are_forwarded_while_lock_stays_held(name: str, start: Start, cluster: Cluster) -> None:
    script = f"trap 'echo heard; read line; exit 3' {name}; echo has; while :; do sleep 0.05; done"
    holder = start(name, script, before=("env", "--default-signal"))
    assert hears(holder) == "has"
    holder.send_signal(getattr(signal, f"SIG{name}"))
    assert hears(holder) == "heard"
    assert known(cluster, name)["holders"]
    assert ends(holder) == (3, "")


def test_ignored_sigchld_is_passed_on_and_loses_no_exit_status(cluster: Cluster) -> None:
    program = "import signal, sys; sys.exit(3 if signal.getsignal(signal.SIGCHLD) is signal.SIG_IGN else 4)"
    command = ["env", "--ignore-signal=CHLD", sys.executable, "-m", "dthreading", "lock", "child", "--"]
    result = subprocess.run([*command, sys.executable, "-c", program], env=cluster.client_environment(), check=False)
    assert result.returncode == 3


def test_sighup_stays_ignored_under_nohup(start: Start) -> None:
    assert ends(start("a", "kill -HUP $PPID $$", before=("nohup",))) == (0, "")


def test_ctrl_c_at_terminal_exits_by_sigint_and_frees_lock(start: Start) -> None:
    ours, theirs = pty.openpty()
    with os.fdopen(ours, "wb", buffering=0) as keys, os.fdopen(theirs, "rb") as terminal:
        before = ("env", "--default-signal", "setsid", "--ctty")
        holder = start("a", before=before, stdin=terminal, start_new_session=False)
        assert hears(holder).startswith("has")
        keys.write(b"\x03")
        assert holder.wait(TIMEOUT_S) == -signal.SIGINT
    assert ends(start("--no-wait a")) == (0, "")


FAMILY = "(trap '' TERM; exec sh -c 'echo $$; exec sleep 600') & wait"
"""A script that SIGTERM ends, with a child that ignores it."""


@pytest.mark.parametrize("how", ["release", "delete", "session", "killed"])
def test_losing_lock_stops_command_and_its_children(how: str, start: Start, cluster: Cluster) -> None:
    name = f"lost by {how}".replace(" ", "-")
    holder = start(f"{name} --kill-after 1", FAMILY)
    child = str(processes.find(int(hears(holder))))
    if how == "killed":
        holder.kill()
    else:
        session = str(known(cluster, name)["holders"][0]["session"])
        words = ("release", "--session", session) if how == "session" else (how, name)
        assert typed(cluster, *words, "--force").returncode == 0
    status, said = ends(holder)
    assert (status, "is lost" in said) == ((-signal.SIGKILL, False) if how == "killed" else (70, True))
    cluster.until(lambda: not processes.is_alive(child))


def test_shell_that_sigterm_ends_leaves_no_child_running(start: Start, cluster: Cluster) -> None:
    holder = start("terminated --kill-after inf", "sh -c 'echo $$; exec sleep 30'; echo next")
    child = str(processes.find(int(hears(holder))))
    holder.terminate()
    cluster.until(lambda: not any(one["holders"] for one in cluster.leader().ask("locks", "terminated")))
    assert not processes.is_alive(child)
    assert ends(holder) == (128 + signal.SIGTERM, "")


def test_outage_longer_than_lease_sends_sigterm_first(start: Start) -> None:
    with Cluster(1, memory=True) as own:
        script = "trap 'echo term; exit' TERM; echo has; while :; do sleep 0.05; done"
        holder = start("a --kill-after inf", script, env=own.client_environment(DTHREADING_LEASE="5"))
        assert hears(holder) == "has"
        own.kill()
        assert hears(holder) == "term"
        assert ends(holder)[0] == 70


@pytest.mark.parametrize("cause", ["release", "outage"])
def test_lost_lock_stops_command_while_stderr_is_a_full_pipe(cause: str, start: Start) -> None:
    with Cluster(1, memory=True) as own, full_pipe() as (reader, writer):
        environment = own.client_environment(DTHREADING_LEASE="5" if cause == "outage" else "120")
        script = "trap 'echo term; exit' TERM; echo has; while :; do sleep 0.05; done 2>&-"
        holder = start("a", script, env=environment, stderr=writer)
        assert hears(holder) == "has"
        if cause == "outage":
            own.kill()
        else:
            assert typed(own, "release", "--force", "a").returncode == 0
        assert hears(holder) == "term"
        os.read(reader, 1 << 20)
        assert holder.wait(TIMEOUT_S) == 70


def test_keep_running_only_warns_when_lock_is_lost(start: Start, cluster: Cluster) -> None:
    holder = start("--keep-running kept", f"{HOLDS}; exit 4")
    hears(holder)
    assert typed(cluster, "release", "--force", "kept").returncode == 0
    assert holder.stderr is not None
    assert "'kept' is lost: an operator has taken it" in holder.stderr.readline()
    assert ends(holder)[0] == 4


def test_unconfigured_lock_uses_project_namespace(start: Start, tmp_path: Path) -> None:
    (tmp_path / "pyproject.toml").touch()
    (tmp_path / "job.py").write_text("import dthreading; print(dthreading.Lock(name='a').locked())")
    (tmp_path / "below").mkdir()
    with temporary_home() as home:
        environment = unconfigured_environment(home, DTHREADING_LEASE="120")
        holder = start("a", env=environment, cwd=tmp_path / "below")
        hears(holder)
        job = subprocess.run([sys.executable, tmp_path / "job.py"], env=environment, capture_output=True, check=True)
        assert job.stdout == b"True\n"
        status, said = ends(holder)
        assert (status, len(said.splitlines())) == (0, 1)
        assert "the lock 'a' holds on this host only" in said


def test_label_names_script_but_no_other_argument() -> None:
    assert _label(["/usr/bin/python", "--password=secret", __file__, "more"]) == "lock -- python test_lock.py"


# Runs `python -m dthreading.commands ...`, with a function that fails from its nth call on.
FAILING = """
import pkgutil, sys
from dthreading.commands.cli import main
owner, name, error, successes = sys.argv[1:5]
owner = pkgutil.resolve_name(owner)
real, left = getattr(owner, name), iter(range(int(successes)))
def fail(*arguments, **options):
    if next(left, None) is None:
        raise eval(error)
    return real(*arguments, **options)
setattr(owner, name, fail)
del sys.argv[1:8]
sys.exit(main())
"""


@pytest.mark.parametrize(
    ("owner", "name", "error", "successes"),
    [
        *[("threading", "Thread.start", "RuntimeError('no room')", count) for count in range(3)],
        *[("os", "fork", "BlockingIOError(11, 'no room')", count) for count in range(2)],
    ],
)
def test_command_is_not_run_without_room_for_a_thread_or_a_process(
    start: Start, owner: str, name: str, error: str, successes: int
) -> None:
    owner, _, name = f"{owner}.{name}".rpartition(".")
    before = (sys.executable, "-c", FAILING, owner, name, error, str(successes))
    code, said = ends(start("crowded", "echo ran >&2", before=before))
    assert code == 126
    assert said.startswith("dthreading: the command was not run: ")
    assert said.endswith("no room\n")


def test_error_while_the_command_runs_is_reported_as_a_lost_lock(start: Start) -> None:
    before = (sys.executable, "-c", FAILING, "dthreading.commands.supervisor", "reap_children", "OSError('oops')", "0")
    code, said = ends(start("broken", "exec sleep 3600", before=before))
    assert (code, said) == (70, "dthreading: the command can no longer be supervised: OSError('oops')\n")
