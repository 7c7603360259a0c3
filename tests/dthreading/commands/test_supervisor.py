# SPDX-License-Identifier: Apache-2.0
"""Running and stopping the child of `dthreading lock`. Signals and terminals are tested in test_lock.py."""

import os
import select
import signal
import subprocess
import sys
from types import SimpleNamespace

import pytest

from dthreading._system import processes
from dthreading.commands.supervisor import Supervisor
from tests.cluster import ROOT

# A supervisor forks and replaces signal handlers, so it gets a process of its own.
PROGRAM = """
import ast, os, select, signal, sys
from dthreading.commands.supervisor import Supervisor
signal.signal(signal.SIGHUP, signal.SIG_DFL)  # the tests may run under nohup
with Supervisor(ast.literal_eval(sys.argv[1])) as supervisor:
    print(supervisor.run(["sh", "-c", sys.argv[2]], os.environ, lambda: not select.select([0], [], [], 0)[0]))
"""


def supervised(script, grace_s, prelude=""):
    """Runs a shell script, which may continue until the supervisor's input is closed."""
    words = [sys.executable, "-uc", prelude + PROGRAM, repr(grace_s), script]
    return subprocess.Popen(words, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


@pytest.mark.parametrize(("script", "status"), [("exit 3", 3), ("kill -KILL $$", 128 + signal.SIGKILL)])
def test_status_is_that_of_a_shell(script, status):
    with supervised(script, 0) as process:
        assert int(process.stdout.read()) == status


def test_command_that_ignores_sigterm_is_killed_with_its_children():
    with supervised("trap '' TERM; sleep 3600 & echo; wait", 0) as process:
        process.stdout.readline()
        process.stdin.close()
        assert int(process.stdout.read()) == 128 + signal.SIGKILL  # the output ends only when `sleep` has, too


def test_watchdog_stops_command_if_supervisor_is_killed():
    with supervised("echo; exec sleep 3600", 3600) as process:
        process.stdout.readline()
        process.kill()
        assert process.stdout.read() == ""


def test_shell_is_signalled_before_its_children(monkeypatch):
    """It would otherwise see its child end, and run its next command without the lock."""
    parents = {os.getpid(): 0, 10**8 + 1: 10**8 + 2, 10**8 + 2: 10**8 + 3, 10**8 + 3: os.getpid()}
    sent = []
    with monkeypatch.context() as patch:
        patch.setattr(os, "listdir", lambda _: list(map(str, parents)))
        patch.setattr(os, "kill", lambda pid, number: sent.append((number, pid - 10**8)))
        patch.setattr(processes, "is_our_proc", lambda: False)
        patch.setattr(processes, "find", lambda pid: SimpleNamespace(pid=pid, parent=parents[pid]))
        Supervisor(0)._stop([10**8 + 3])
    assert sent == [(number, pid) for number in (signal.SIGTERM, signal.SIGCONT, signal.SIGKILL) for pid in (3, 2, 1)]


STEP = "sh -c 'echo $$; exec sleep 3600 >&-'"


def step_outlives(script, act, grace_s=3600, prelude=""):
    """Whether the script's STEP still runs when the supervisor returns. `act` is called once the step has begun."""
    with supervised(script, grace_s, prelude) as process:
        step = processes.find(int(process.stdout.readline()))
        act(process, step)
        assert process.stdout.readline()
    if is_alive := processes.is_alive(str(step)):
        os.kill(step.pid, signal.SIGKILL)
    return is_alive


@pytest.mark.parametrize("number", [signal.SIGHUP, signal.SIGTERM, signal.SIGUSR1])
@pytest.mark.parametrize(
    "script",
    [f"{STEP}; :", f"trap 'exit 0' HUP TERM USR1; {STEP} & wait", f"({STEP} &); read line", f"setsid {STEP}; :"],
    ids=["killed", "trapped", "orphan", "own session"],
)
def test_signalled_command_leaves_no_descendant(script, number):
    assert not step_outlives(script, lambda process, _: process.send_signal(number))


def test_command_that_another_process_kills_leaves_no_descendant():
    assert not step_outlives(f"{STEP}; :", lambda _, step: os.kill(step.parent, signal.SIGKILL))


def test_descendant_that_may_not_be_stopped_is_awaited_and_gets_later_signals():
    def signal_until_done(process, _):
        while not select.select([process.stdout], [], [], 0.1)[0]:
            process.terminate()

    assert not step_outlives(f"{STEP}; :", signal_until_done, grace_s=None)


def test_signals_that_come_faster_than_processes_are_listed_are_forwarded():
    """They must not keep the supervisor from noticing that the command has ended."""
    storm = """
import os, signal
from dthreading.commands import supervisor
def process_tree(pids, real=supervisor.process_tree):
    os.kill(os.getpid(), signal.SIGUSR1)
    return real(pids)
supervisor.process_tree = process_tree
"""
    with supervised("trap '' HUP; trap 'exit 3' USR1; kill -HUP $PPID; read line", 0, storm) as process:
        assert process.wait() == 0
        assert process.stdout.read() == "3\n"


# A prelude with a function that sends the supervisor a signal, and returns when that is in its inbox.
SENDING = """
import os, queue, signal
from dthreading.commands import supervisor
from dthreading.commands.supervisor import UNMERGED_SIGNALS_MAX
added = queue.SimpleQueue()
def add(*arguments, real=supervisor.SignalInbox.add, **options):
    real(*arguments, **options)
    added.put(None)
supervisor.SignalInbox.add = add
def send(number, kill=os.kill):
    kill(os.getpid(), number)
    added.get()
"""

# A prelude that prints the signals that the supervisor forwards. Of those, it delivers only SIGTERM.
REPORTING = """
import os, signal
from dthreading.commands import supervisor
def kill(pid, number, real=os.kill, forwarded=supervisor.FORWARDED):
    if number in forwarded:
        print(signal.Signals(number).name)
    if number not in {signal.SIGHUP, signal.SIGUSR1}:
        real(pid, number)
os.kill = kill
"""


def test_signals_that_come_while_processes_are_listed_are_all_forwarded_in_order():
    """A command may count them: many stop gracefully at the first, and at once at the second."""
    series = """
later = [signal.SIGHUP, signal.SIGUSR1, signal.SIGHUP, signal.SIGTERM]
def process_tree(pids, real=supervisor.process_tree):
    while later:
        send(later.pop(0))
    return real(pids)
supervisor.process_tree = process_tree
def wait(*arguments, real=supervisor.Supervisor._wait):
    send(signal.SIGHUP)  # the command itself could send it before the supervisor knows its pid
    real(*arguments)
supervisor.Supervisor._wait = wait
"""
    with supervised("exec sleep 3600", 0, SENDING + REPORTING + series) as process:
        assert process.stdout.read().split() == ["SIGHUP", "SIGHUP", "SIGUSR1", "SIGHUP", "SIGTERM", "143"]


def test_signal_that_follows_another_while_the_command_is_stopped_is_forwarded():
    series = """
def stop_tree(pids, _, pause):
    send(signal.SIGHUP)
    send(signal.SIGUSR1)
    pause()
    os.kill(pids[0], signal.SIGTERM)
supervisor.stop_tree = stop_tree
"""
    with supervised("exec sleep 3600", 0, SENDING + REPORTING + series) as process:
        process.stdin.close()
        assert process.stdout.read().split() == ["SIGHUP", "SIGUSR1", "SIGTERM", "143"]


def test_signal_that_follows_a_flood_while_the_command_is_stopped_is_forwarded():
    flood = """
later = [signal.SIGUSR2] * 2 * UNMERGED_SIGNALS_MAX
def process_tree(pids, real=supervisor.process_tree):
    while later:
        send(later.pop())
    return real(pids)
supervisor.process_tree = process_tree
def stop_tree(*arguments, real=supervisor.stop_tree):
    send(signal.SIGUSR2)
    send(signal.SIGUSR1)
    real(*arguments)
supervisor.stop_tree = stop_tree
"""
    with supervised("trap '' TERM USR2; echo; exec sleep 3600", 20, SENDING + flood) as process:
        process.stdout.readline()
        process.stdin.close()
        assert int(process.stdout.read()) == 128 + signal.SIGUSR1


def test_equal_signals_of_a_flood_are_merged():
    flood = """
def wait(*arguments, real=supervisor.Supervisor._wait):
    for number in [signal.SIGHUP] * UNMERGED_SIGNALS_MAX + [signal.SIGTERM]:
        send(number)
    real(*arguments)
supervisor.Supervisor._wait = wait
"""
    with supervised("exec sleep 3600", 0, SENDING + REPORTING + flood) as process:
        assert process.stdout.read().split() == ["SIGHUP", "SIGTERM", "143"]


def test_command_that_may_not_be_signalled_is_awaited():
    as_under_sudo = """
import os, signal
def kill(pid, number, real=os.kill):
    if number == signal.SIGTERM:
        print("refused")
        raise PermissionError
    real(pid, number)
os.kill = kill
"""
    with supervised("echo $$; exec sleep 3600 >&-", 0, as_under_sudo) as process:
        command = int(process.stdout.readline())
        process.terminate()
        assert process.stdout.readline() == "refused\n"
        os.kill(command, signal.SIGKILL)
        assert process.stdout.read() == f"{128 + signal.SIGKILL}\n"


@pytest.mark.parametrize(
    "script",
    [
        f"echo $({STEP} &)",
        f"echo $(setsid {STEP} &); kill $$",
        f"trap 'got=1' USR1; kill -USR1 $PPID; until [ $got ]; do sleep 0.05; done; echo $({STEP} &)",
    ],
    ids=["no signal", "daemon", "started after a handled signal"],
)
def test_background_process_runs_on(script):
    assert step_outlives(script, lambda *_: None)


def test_orphan_that_exits_leaves_no_zombie():
    with supervised("pid=$(sleep 0.1 & echo $!); while [ -e /proc/$pid ]; do sleep 0.05; done", 0) as process:
        assert int(process.stdout.read()) == 0


def test_signal_that_comes_while_the_command_starts_leaves_no_descendant():
    slow_start = """
import os, signal, subprocess
class Popen(subprocess.Popen):
    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        os.read(0, 1)
        signal.raise_signal(signal.SIGHUP)
subprocess.Popen = Popen
"""
    script = f"trap 'exit 0' HUP; {STEP} & wait"
    assert not step_outlives(script, lambda process, _: print(file=process.stdin, flush=True), prelude=slow_start)


def test_command_is_not_started_without_a_thread_that_waits_for_it():
    no_threads = """
import threading
def start(_):
    raise RuntimeError("can't start new thread")
threading.Thread.start = start
"""
    with supervised("echo began", 0, no_threads) as process:
        assert process.stdout.read() == ""
        assert process.wait() == 1


@pytest.mark.parametrize("error", ["OSError", "MemoryError", "KeyboardInterrupt"])
@pytest.mark.parametrize("broken", [["reap_children"], ["reap_children", "process_tree"]], ids=["once", "throughout"])
def test_error_in_the_supervisor_stops_the_command_and_its_descendants(error, broken):
    failing = f"""
import os
from dthreading.commands import supervisor
def fail(*_, **__):
    os.read(0, 1)
    raise {error}
for name in {broken}:
    setattr(supervisor, name, fail)
"""
    with supervised(f"{STEP}; :", 3600, failing) as process:
        step = processes.find(int(process.stdout.readline()))
        process.stdin.close()
        process.wait()
    if is_alive := processes.is_alive(str(step)):
        os.kill(step.pid, signal.SIGKILL)
    assert not is_alive
