# SPDX-License-Identifier: Apache-2.0
"""The ways to end or suspend `dthreading lock`, crossed with the shapes of its command. Also run on the portable path.

Each command has a *job*, which must not work outside the lock. Some also have a *step* or a *daemon*.
"""

import contextlib
import os
import pty
import re
import select
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import psutil
import pytest

from dthreading._system.platforms import IS_LINUX
from tests.command_runner import TIMEOUT_S
from tests.system.laptops.laptop import Laptop, is_running, kill
from tests.system.programs import until

pytestmark = pytest.mark.skipif(shutil.which("timeout") is None, reason="needs `timeout`")

LOCK = [sys.executable, "-m", "dthreading", "lock", "--local"]

PART = 'echo $$ > "$1.new"; mv "$1.new" "$1"; exec cat "$1.input"'
"""Saves its pid under the name $1, and runs until the test closes its input."""

SHAPES = {
    "plain": "sh part job",
    "pipeline": "sh -c 'sh part job | cat'",
    "timeout": "timeout 600 sh part job",
    "timeout in a script": "sh -c 'timeout 600 sh part job; exit $?'",
    "step": "sh -c '(sh part step &); exec sh part job'",
    "daemon": f"""sh -c '"$0" detach.py; exec sh part job' {shlex.quote(sys.executable)}""",
    "second lock": f"{shlex.join(LOCK)} inner -- timeout 600 sh part job",
}

DETACH = "import subprocess; subprocess.Popen(['sh', 'part', 'daemon'], start_new_session=True)"

# Runs its arguments as an interactive shell does: as a process group in the foreground of its terminal.
SHELL = """
import fcntl, os, signal, subprocess, sys, termios
def enter_foreground():
    os.tcsetpgrp(0, os.getpid())
    for number in signal.SIGINT, signal.SIGQUIT, signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU:
        signal.signal(number, signal.SIG_DFL)
fcntl.ioctl(0, termios.TIOCSCTTY, 0)
signal.signal(signal.SIGTTOU, signal.SIG_IGN)
job = subprocess.Popen(sys.argv[1:], process_group=0, preexec_fn=enter_foreground, stdout=sys.stderr)
print(job.pid, flush=True)
print(job.wait(), flush=True)
signal.pause()  # its exit would send SIGHUP to what is left
"""


class Run(NamedTuple):
    laptop: Laptop
    name: str
    terminal: int
    shell: subprocess.Popen[str]
    lock: psutil.Process
    witness: psutil.Process
    watchdog: psutil.Process
    parts: dict[str, psutil.Process]

    def suspended(self) -> set[str]:
        processes = self.parts | {"lock": self.lock}
        return {name for name, process in processes.items() if process.status() == psutil.STATUS_STOPPED}


def suspend_and_finish(run: Run, suspend: Callable[[], object]) -> None:
    for _ in range(2):
        suspend()
        until(lambda: run.suspended() == {"lock", *run.parts} - {"daemon"})
        os.killpg(run.lock.pid, signal.SIGCONT)
        until(lambda: not run.suspended())
    Path(run.parts["job"].cwd(), "job.input").write_text("")


def kill_by_name(run: Run) -> None:
    """As `pkill -9`, with and without `-f`."""
    for process in run.watchdog, run.lock:
        if process.name() == run.lock.name() or "dthreading" in " ".join(process.cmdline()):
            process.kill()


class Ending(NamedTuple):
    act: Callable[[Run], object]
    code: int
    """A negative one is the signal that ends `lock`."""


ENDINGS = {
    "Ctrl-C": Ending(lambda run: os.write(run.terminal, b"\x03"), -signal.SIGINT),
    "Ctrl-Z": Ending(lambda run: suspend_and_finish(run, lambda: os.write(run.terminal, b"\x1a")), 0),
    "SIGTTIN": Ending(lambda run: suspend_and_finish(run, lambda: os.killpg(run.lock.pid, signal.SIGTTIN)), 0),
    "SIGINT": Ending(lambda run: run.lock.send_signal(signal.SIGINT), -signal.SIGINT),
    "SIGTERM": Ending(lambda run: run.lock.terminate(), 128 + signal.SIGTERM),
    "SIGKILL": Ending(lambda run: run.lock.kill(), -signal.SIGKILL),
    "SIGKILL to the group": Ending(lambda run: os.killpg(run.lock.pid, signal.SIGKILL), -signal.SIGKILL),
    "SIGKILL by name": Ending(kill_by_name, -signal.SIGKILL),
    "release": Ending(lambda run: run.laptop.command("release", run.name, "--force").finish(), 70),
}


def needs_linux(ending: str, shape: str) -> bool:
    """Elsewhere, orphans cannot be traced, and the watchdog cannot change its name."""
    has_orphan = shape == "step" or (shape == "timeout in a script" and ending == "SIGKILL to the group")
    return has_orphan or ending == "SIGKILL by name"


def cells() -> Iterator[object]:
    for ending in ENDINGS:
        for shape in SHAPES:
            is_quick = shape == "timeout" or ending == "Ctrl-Z" or (ending, shape) == ("SIGINT", "plain")
            if (ending, shape) == ("Ctrl-C", "timeout in a script"):
                continue  # that misses the job without the lock too, and the script goes on waiting for it
            if ending == "SIGINT" and shape in {"pipeline", "timeout in a script"}:
                continue  # a shell that alone gets SIGINT goes on waiting for its job, also without the lock
            if IS_LINUX or not needs_linux(ending, shape):
                yield pytest.param(ending, shape, marks=() if is_quick else pytest.mark.deep)


@pytest.fixture(scope="module")
def laptop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Laptop]:
    with contextlib.closing(Laptop(tmp_path_factory.mktemp("home"))) as made:
        made.hold("keeps the embedded group running")
        yield made


@contextlib.contextmanager
def started(laptop: Laptop, name: str, shape: str) -> Iterator[Run]:
    folder = laptop.project / name
    folder.mkdir()
    (folder / "part").write_text(PART)
    (folder / "detach.py").write_text(DETACH)
    names = {"job"} | {shape} & {"step", "daemon"}
    for part in names:
        os.mkfifo(folder / f"{part}.input")
    words = [*LOCK, name, "--", *shlex.split(SHAPES[shape].replace("inner", f"{name}-inner"))]
    terminal, far_end = pty.openpty()
    options = {"cwd": folder, "env": laptop.environment, "text": True, "start_new_session": True}
    with contextlib.ExitStack() as stack:
        stack.callback(os.close, terminal)
        stack.callback(os.close, far_end)
        shell = subprocess.Popen(
            [sys.executable, "-c", SHELL, *words], stdin=far_end, stdout=subprocess.PIPE, **options
        )
        stack.enter_context(shell)
        stack.callback(shell.kill)
        lock = psutil.Process(int(shell.stdout.readline()))
        stack.callback(kill, lock)
        until(lambda: all((folder / part).exists() for part in names), TIMEOUT_S)
        parts = {part: psutil.Process(int((folder / part).read_text())) for part in names}
        for process in *parts.values(), *lock.children(recursive=True):
            stack.callback(kill, process)
        until(lambda: all(process.name() == "cat" for process in parts.values()))
        witness, watchdog, *_ = sorted(lock.children(), key=lambda child: (child.create_time(), child.pid))
        yield Run(laptop, name, terminal, shell, lock, witness, watchdog, parts)


def wait_for_scan(watchdog: psutil.Process) -> None:
    """It reads files only to list the descendants, and sleeps between two lists."""
    for _ in range(3):
        reads, sleeps = watchdog.io_counters().read_count, watchdog.num_ctx_switches().voluntary
        until(lambda before=reads: watchdog.io_counters().read_count > before)
        until(lambda before=sleeps: watchdog.num_ctx_switches().voluntary > before)


@pytest.mark.parametrize(("ending", "shape"), list(cells()))
def test_no_part_of_a_command_works_outside_the_lock(ending: str, shape: str, laptop: Laptop) -> None:
    act, code = ENDINGS[ending]
    with started(laptop, f"{ending}-{shape}".replace(" ", "-"), shape) as run:
        if code == -signal.SIGKILL and shape in {"step", "timeout in a script"}:
            wait_for_scan(run.watchdog)
        act(run)
        until(lambda: not is_running(run.lock))
        assert int(run.shell.stdout.readline()) == code
        until(lambda: not is_running(run.watchdog) and not is_running(run.witness))
        survivors = {"daemon", "step"} if code == 0 else {"daemon"}
        until(lambda: {name for name, part in run.parts.items() if is_running(part)} == survivors & run.parts.keys())


# Saves its pid, notes SIGINT and SIGUSR1 in files, and at SIGTERM exits with the number of SIGINTs that it has had.
COUNTER = """
import os, signal, sys
awaited = {signal.SIGINT, signal.SIGUSR1, signal.SIGTERM}
signal.pthread_sigmask(signal.SIG_BLOCK, awaited)
os.system(f"echo {os.getpid()} > job.new; mv job.new job")
count = 0
while (number := signal.sigwait(awaited)) != signal.SIGTERM:
    count += number == signal.SIGINT
    open("interrupted" if number == signal.SIGINT else "reported", "w").close()
sys.exit(count)
"""


@contextlib.contextmanager
def in_terminal(
    command: list[str], laptop: Laptop, folder: Path
) -> Iterator[tuple[int, subprocess.Popen[bytes], psutil.Process]]:
    """Runs the command in the foreground until `COUNTER` has begun. Yields the terminal, its shell and the command."""
    terminal, far_end = pty.openpty()
    words = [sys.executable, "-c", SHELL, *command]
    options = {"cwd": folder, "env": laptop.environment, "start_new_session": True}
    with contextlib.ExitStack() as stack:
        stack.callback(os.close, terminal)
        stack.callback(os.close, far_end)
        shell = stack.enter_context(subprocess.Popen(words, stdin=far_end, stdout=subprocess.PIPE, **options))
        stack.callback(shell.kill)
        process = psutil.Process(int(shell.stdout.readline()))
        stack.callback(kill, process)
        until((folder / "job").exists, TIMEOUT_S)
        yield terminal, shell, process


TO_THE_GROUP = {
    "Ctrl-C": lambda terminal, _: os.write(terminal, b"\x03"),
    "killpg": lambda _, lock: os.killpg(lock.pid, signal.SIGINT),
}


@pytest.mark.parametrize("way", TO_THE_GROUP)
def test_sigint_to_the_group_reaches_a_command_once(way: str, laptop: Laptop, tmp_path: Path) -> None:
    command = [*LOCK, "counted", "--", sys.executable, "-c", COUNTER]
    with in_terminal(command, laptop, tmp_path) as (terminal, shell, lock):
        lock.suspend()  # or the system could merge a forwarded SIGINT with the group's
        until(lambda: lock.status() == psutil.STATUS_STOPPED)
        TO_THE_GROUP[way](terminal, lock)
        until((tmp_path / "interrupted").exists)
        lock.terminate()
        lock.resume()
        assert int(shell.stdout.readline()) == 1


@pytest.mark.parametrize("way", TO_THE_GROUP)
def test_sigint_to_lock_alone_is_passed_on_after_one_to_the_group(way: str, laptop: Laptop, tmp_path: Path) -> None:
    command = [*LOCK, "counted", "--", sys.executable, "-c", COUNTER]
    interrupted = tmp_path / "interrupted"
    with in_terminal(command, laptop, tmp_path) as (terminal, shell, lock):
        TO_THE_GROUP[way](terminal, lock)
        until(interrupted.exists)
        interrupted.unlink()
        lock.send_signal(signal.SIGUSR1)
        until((tmp_path / "reported").exists)  # so `lock` has dealt with the first SIGINT
        lock.send_signal(signal.SIGINT)
        until(interrupted.exists)
        lock.terminate()
        assert int(shell.stdout.readline()) == 2


def interrupt_matching(lock: psutil.Process, text: str) -> None:
    """As `pkill -INT -f`, for `lock` and its children."""
    for process in *lock.children(), lock:  # `lock` is last, since a busy machine may delay the next signal
        if text in " ".join(process.cmdline()):
            process.send_signal(signal.SIGINT)


@pytest.mark.skipif(not IS_LINUX, reason="elsewhere the witness cannot change its command line")
@pytest.mark.parametrize("text", ["job.py --fast", "lock --local"])
def test_sigint_by_command_line_reaches_a_command_once(text: str, laptop: Laptop, tmp_path: Path) -> None:
    (tmp_path / "job.py").write_text(COUNTER)
    command = [*LOCK, "counted", "--", sys.executable, "job.py", "--fast"]
    with in_terminal(command, laptop, tmp_path) as (_, shell, lock):
        interrupt_matching(lock, text)
        until((tmp_path / "interrupted").exists)
        lock.terminate()
        assert int(shell.stdout.readline()) == 1


@pytest.mark.parametrize("number", [signal.SIGKILL, pytest.param(signal.SIGSTOP, marks=pytest.mark.deep)])
def test_sigint_is_passed_on_without_the_witness(number: int, laptop: Laptop, tmp_path: Path) -> None:
    command = [*LOCK, "counted", "--", sys.executable, "-c", COUNTER]
    with in_terminal(command, laptop, tmp_path) as (_, shell, lock):
        witness = min(lock.children(), key=lambda child: (child.create_time(), child.pid))
        witness.send_signal(number)
        lock.send_signal(signal.SIGINT)
        until((tmp_path / "interrupted").exists)
        lock.terminate()
        assert int(shell.stdout.readline()) == 1


# Passes Ctrl-C on to its child, as `timeout` does. It first waits until both have taken it, or the two could merge.
LAUNCHER = """
import os, signal, subprocess, sys, time
lock = subprocess.Popen(sys.argv[1:])
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
open("launched", "w").close()
signal.sigwait({signal.SIGINT})
def is_pending():
    return "ShdPnd:\\t0000000000000000" not in open(f"/proc/{lock.pid}/status").read()
while not os.path.exists("interrupted") or is_pending():
    time.sleep(0.01)
lock.send_signal(signal.SIGINT)
lock.terminate()
sys.exit(lock.wait())
"""


@pytest.mark.skipif(not IS_LINUX, reason="the launcher reads /proc")
def test_ctrl_c_reaches_a_command_once_although_a_launcher_repeats_it(laptop: Laptop, tmp_path: Path) -> None:
    lock = [*LOCK, "counted", "--", sys.executable, "-c", COUNTER]
    with in_terminal([sys.executable, "-c", LAUNCHER, *lock], laptop, tmp_path) as (terminal, shell, _):
        until((tmp_path / "launched").exists)
        os.write(terminal, b"\x03")
        assert int(shell.stdout.readline()) == 1


# Prints its pid, and then the number of each signal that it gets, until SIGUSR2 comes.
REPORTER = """
import os, signal
awaited = {signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2}
signal.pthread_sigmask(signal.SIG_BLOCK, awaited)
print(os.getpid(), flush=True)
while (number := signal.sigwait(awaited)) != signal.SIGUSR2:
    print(int(number), flush=True)
"""


@contextlib.contextmanager
def job_without_terminal(laptop: Laptop, prelude: str = "") -> Iterator[subprocess.Popen[str]]:
    """Runs `REPORTER` under a `lock` that leads a process group, as a service manager does."""
    words = [*LOCK, "reported", "--", sys.executable, "-c", prelude + REPORTER]
    options = {"env": laptop.environment, "text": True, "start_new_session": True}
    with subprocess.Popen(words, stdout=subprocess.PIPE, preexec_fn=handle_hangups, **options) as lock:  # noqa: PLW1509
        command = psutil.Process(int(lock.stdout.readline()))
        try:
            yield lock
        finally:
            kill(command)


def handle_hangups() -> None:
    """The tests may run under nohup, or in the background of a script."""
    for number in signal.SIGHUP, signal.SIGINT, signal.SIGQUIT:
        signal.signal(number, signal.SIG_DFL)


@pytest.mark.skipif(not IS_LINUX, reason="elsewhere a signal by name also reaches the witness")
@pytest.mark.parametrize("number", [signal.SIGHUP, signal.SIGINT, signal.SIGTERM])
def test_signal_to_a_group_without_a_terminal_reaches_a_command_once(number: int, laptop: Laptop) -> None:
    with job_without_terminal(laptop) as lock:
        lock.send_signal(signal.SIGSTOP)  # or the system could merge a forwarded signal with the group's
        until(lambda: psutil.Process(lock.pid).status() == psutil.STATUS_STOPPED)
        os.killpg(lock.pid, number)
        assert int(lock.stdout.readline()) == number
        lock.send_signal(signal.SIGCONT)
        lock.send_signal(signal.SIGQUIT)
        assert int(lock.stdout.readline()) == signal.SIGQUIT
        lock.send_signal(signal.SIGUSR2)
        assert lock.stdout.read() == ""


@pytest.mark.skipif(not IS_LINUX, reason="elsewhere the witness cannot change its command line")
@pytest.mark.parametrize("pattern", ["os.execv", "lock.*sigwait"])
def test_sigterm_by_a_pattern_that_misses_the_command_is_passed_on(pattern: str, laptop: Laptop) -> None:
    """As `pkill -f`, for words that the command has lost by `exec`, or for those of `lock` and the command together."""
    replace = f"import os, sys; os.execv(sys.executable, ['python', '-c', {REPORTER!r}])"
    with job_without_terminal(laptop, replace if pattern == "os.execv" else "") as lock:
        children = psutil.Process(lock.pid).children()
        until(lambda: not any("os.execv" in " ".join(child.cmdline()) for child in children))
        for child in children:
            if re.search(pattern, " ".join(child.cmdline()), re.DOTALL):
                child.terminate()
        lock.terminate()
        until(lambda: select.select([lock.stdout], [], [], 0)[0])
        assert int(lock.stdout.readline()) == signal.SIGTERM


@pytest.mark.parametrize("leave", ["setsid()", "setpgid(0, 0)"])
def test_signal_to_the_group_is_passed_on_to_a_command_that_has_left_it(leave: str, laptop: Laptop) -> None:
    with job_without_terminal(laptop, f"import os; os.{leave}") as lock:
        os.killpg(lock.pid, signal.SIGTERM)
        assert int(lock.stdout.readline()) == signal.SIGTERM


@pytest.mark.parametrize(("later_s", "is_repeat"), [(0.5, True), (1.5, False)])
def test_launcher_may_repeat_a_signal_for_one_second(later_s: float, is_repeat: bool, laptop: Laptop) -> None:
    program = f"""
import os, signal, time
from dthreading.commands.supervisor import Witness
signal.signal(signal.SIGINT, lambda *_: None)
if os.fork() == 0:  # so that the parent is a launcher in the same group
    time.monotonic = lambda: 100.0
    witness = Witness([])
    witness.has_group_had(signal.SIGHUP, 100.0)  # once it has answered, it blocks all signals
    os.killpg(0, signal.SIGINT)
    print(witness.has_group_had(signal.SIGINT, 100.0), witness.has_group_had(signal.SIGINT, 100 + {later_s}))
    witness.close()
else:
    os.wait()
"""
    words = [sys.executable, "-c", program]
    said = subprocess.check_output(words, env=laptop.environment, text=True, start_new_session=True)
    assert said == f"True {is_repeat}\n"
