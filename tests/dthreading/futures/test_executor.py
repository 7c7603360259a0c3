# SPDX-License-Identifier: Apache-2.0
"""An executor without a name, with real processes."""

import asyncio
import concurrent.futures
import importlib
import itertools
import multiprocessing
import os
import signal
import socket
import sys
import threading
import time
import weakref
from concurrent.futures import BrokenExecutor
from datetime import timedelta
from pathlib import Path

import pytest

from dthreading.futures import Executor, TimeLimitExceeded, WorkerDied
from tests.dthreading.futures import functions
from tests.dthreading.futures.functions import LoadedBy
from tests.system.programs import state_of, until
from tests.system.situations.interrupts import Interrupt


def is_running(pid):
    return state_of(pid) not in {"", "Z"}


@pytest.fixture(scope="module")
def pool():
    with Executor(2) as executor:
        yield executor


@pytest.mark.parametrize(
    ("arguments", "error", "text"),
    [
        ({"max_workers": 0}, ValueError, "or 0 with a name"),
        ({"max_workers": -1, "name": "x"}, ValueError, "greater than 0"),
        ({"max_workers": "x"}, TypeError, "name='x'"),
        ({"max_workers": 1.5}, TypeError, "integer"),
        ({"time_limit": 0}, ValueError, "time_limit"),
        ({"time_limit": float("nan")}, ValueError, "time_limit"),
        ({"time_limit": "1"}, TypeError, "time_limit"),
        ({"name": ""}, ValueError, "empty"),
        ({"name": 1}, TypeError, "str"),
        ({"name": "x", "initializer": int}, ValueError, "--import"),
        ({"name": "x", "max_tasks_per_child": 1}, ValueError, "with a name"),
        ({"max_tasks_per_child": 0}, ValueError, "max_tasks_per_child"),
        ({"initializer": 1}, TypeError, "callable"),
        ({"mp_context": "spawn"}, TypeError, "get_context"),
    ],
)
def test_bad_arguments_are_refused(arguments, error, text):
    with pytest.raises(error, match=text):
        Executor(**arguments)


def test_futures_work_with_as_completed_and_asyncio(pool):
    async def in_loop():
        return await asyncio.get_running_loop().run_in_executor(pool, pow, 2, 5)

    futures = [pool.submit(pow, 2, exp=n) for n in range(3)]
    assert {future.result() for future in concurrent.futures.as_completed(futures)} == {1, 2, 4}
    assert asyncio.run(in_loop()) == 32


def test_exception_has_host_and_traceback_of_worker(pool):
    error = pool.submit(functions.wait_for, None).exception()
    assert type(error) is TypeError
    assert f"on {socket.gethostname()}," in str(error.__cause__)
    assert "in wait_for" in str(error.__cause__)


@pytest.mark.parametrize(
    ("call", "error", "text"),
    [
        ((id, threading.Lock()), TypeError, "its arguments cannot be sent"),
        ((lambda: 1,), Exception, "lambda"),
        ((functions.make_lock,), TypeError, "The result cannot be sent"),
        ((functions.raise_with_lock,), RuntimeError, "cannot be pickled: ValueError.*no luck"),
        ((LoadedBy, int, "x"), ValueError, "invalid literal"),
        ((id, LoadedBy(importlib.import_module, "absent")), ModuleNotFoundError, "Install 'absent'"),
        ((sys.exit, 3), SystemExit, "3"),
        ((functions.die_and_leave_child,), WorkerDied, "exit code 7"),
    ],
)
def test_bad_call_fails_only_its_own_future(pool, call, error, text):
    before = pool.map(abs, range(100))
    bad = pool.submit(*call)
    after = pool.map(abs, range(100, 200))
    with pytest.raises(error, match=text):
        bad.result()
    assert [*before, *after] == list(range(200))


def test_connection_is_refused_as_argument_and_as_result(pool):
    one, other = multiprocessing.Pipe()
    with one, other:
        for future in (pool.submit(len, [one]), pool.submit(multiprocessing.Pipe)):
            with pytest.raises(TypeError, match="initargs"):
                future.result()
    assert pool.submit(repr, type(one)).result() == repr(type(one))


def test_call_survives_two_deaths(pool, tmp_path):
    assert pool.submit(functions.die, tmp_path / "runs", 2).result() == "survived"


def test_forked_child_of_call_sends_no_outcome(pool):
    assert pool.submit(functions.fork_child_that_exits).result() == "parent"


def test_calls_behind_slow_one_are_handed_back_and_run_once(pool, tmp_path):
    quick = pool.map(abs, range(2000))
    slow = pool.submit(functions.wait_for, tmp_path / "199")
    later = pool.map(Path.mkdir, [tmp_path / str(n) for n in range(200)])  # a second run would raise
    assert (len(list(quick)), slow.result(), len(list(later))) == (2000, None, 200)


def test_time_limit_kills_call_and_subprocess_but_excludes_loading(tmp_path):
    with Executor(2, time_limit=timedelta(seconds=4)) as pool:
        slow_to_load = pool.submit(str, LoadedBy(time.sleep, 4.5))
        with pytest.raises(TimeLimitExceeded, match="4 s"):
            pool.submit(functions.keep_gil, LoadedBy(functions.start_subprocess, tmp_path / "pids")).result()
        until(lambda: all(state_of(pid) in {"", "Z"} for pid in (tmp_path / "pids").read_text().split()))
        assert slow_to_load.result() == "None"


def test_time_limit_kills_other_groups_of_the_call_and_spares_earlier_servers(tmp_path):
    """The calls may be in one batch. The server starts a further group while the second call runs."""
    (tmp_path / "part").write_text('echo $$ > "$1"; exec sleep 600')
    os.mkfifo(tmp_path / "request")
    server = "(read line < request; timeout 600 sh part served; :) & echo $! > server"
    late = "echo > request; (timeout 600 sh part orphan &); timeout 600 sh part tool"
    with Executor(1, time_limit=5) as pool:
        list(pool.map(abs, range(1000)))  # quick calls make the batches larger
        futures = [pool.submit(functions.run_script, script, tmp_path) for script in (server, late)]
        assert [type(future.exception()) for future in futures] == [type(None), TimeLimitExceeded]
        pids = {name: int((tmp_path / name).read_text()) for name in ("server", "served", "orphan", "tool")}
        until(lambda: {name for name, pid in pids.items() if is_running(pid)} == {"server", "served"})
    until(lambda: not any(map(is_running, pids.values())))


def test_time_limit_spares_an_earlier_server_that_has_replaced_its_process(tmp_path):
    """None of the processes from before the second call is left, but their group is."""
    os.mkfifo(tmp_path / "request")
    server = "(read line < request; sleep 600 & echo $! > server) &"
    with Executor(1, time_limit=5) as pool:
        pool.submit(functions.run_script, server, tmp_path).result()
        with pytest.raises(TimeLimitExceeded):
            pool.submit(functions.run_script, "echo > request; sleep 600", tmp_path).result()
        assert is_running(int((tmp_path / "server").read_text()))


@pytest.mark.parametrize("cause", ["max_tasks_per_child", "death"])
def test_server_in_its_own_group_outlives_its_runner_until_shutdown(cause, tmp_path):
    with Executor(1, max_tasks_per_child=1 if cause == "max_tasks_per_child" else None) as pool:
        pool.submit(functions.run_script, "sleep 600 & echo $! > server", tmp_path).result()
        pool.submit(functions.die, tmp_path / "deaths", int(cause == "death")).result()
        server = int((tmp_path / "server").read_text())
        assert is_running(server)
    until(lambda: not is_running(server))


def test_time_limit_fires_under_a_frozen_clock(monkeypatch):
    monkeypatch.setattr(time, "monotonic", lambda: 0.0)
    with Executor(1, time_limit=0.1) as pool:
        assert isinstance(pool.submit(time.sleep, 30).exception(), TimeLimitExceeded)


def test_map_with_buffersize_reads_ahead_only_so_far_and_keeps_nothing(pool):
    alive, read = weakref.WeakSet(), itertools.count()

    def endless():
        for number in read:
            alive.add(item := LoadedBy(int, number))
            yield item

    results = pool.map(abs, endless(), buffersize=50)
    assert list(itertools.islice(results, 2000)) == list(range(2000))
    assert next(read) == 2050
    assert len(alive) <= 100


def test_map_times_out(pool, tmp_path):
    with pytest.raises(TimeoutError):
        next(pool.map(functions.wait_for, [tmp_path / "end"], timeout=0.01))
    (tmp_path / "end").touch()


def test_process_is_replaced_after_max_tasks_and_when_killed_while_idle(tmp_path):
    with Executor(1, None, os.chdir, [tmp_path], max_tasks_per_child=2) as pool:
        first, second, third = (future.result() for future in [pool.submit(os.getpid) for _ in range(3)])
        assert first == second != third
        os.kill(third, signal.SIGKILL)
        assert pool.submit(Path.cwd).result() == tmp_path


def test_failing_initializer_breaks_executor():
    with Executor(1, initializer=int, initargs=["x"]) as pool:
        with pytest.raises(BrokenExecutor, match="while it was starting"):
            pool.submit(int).result()
        with pytest.raises(BrokenExecutor):
            pool.submit(int)


def test_shutdown_cancels_pending_futures_and_finishes_running_one(tmp_path):
    with Executor(1) as pool:
        running = pool.submit(functions.hold_folder, tmp_path / "held")
        *_, last = (pool.submit(int) for _ in range(5))
        until((tmp_path / "held").exists)
        pool.shutdown(wait=False, cancel_futures=True)
        concurrent.futures.wait([last])
        (tmp_path / "held" / "end").touch()
    assert last.cancelled()
    assert running.exception(0) is None
    with pytest.raises(RuntimeError, match="after shutdown"):
        pool.submit(int)


def test_dropped_executor_finishes_its_calls_and_ends_its_process():
    pid = Executor(1).submit(os.getpid).result()
    until(lambda: not state_of(pid))


def test_callback_may_submit_and_shut_down(tmp_path):
    pool, later = Executor(1), []

    def go_on(_):
        later.append(pool.submit(abs, -1))
        pool.shutdown()

    pool.submit(functions.wait_for, tmp_path / "end").add_done_callback(go_on)
    (tmp_path / "end").touch()
    until(lambda: later)
    pool.shutdown()
    assert later[0].result(0) == 1


@pytest.mark.parametrize("use", [lambda x: x.submit(int), lambda x: x.map(abs, [1, 2])], ids=["submit", "map"])
def test_interrupt_at_any_step_leaves_executor_usable(pool, use):
    for step in itertools.count(1):
        interrupt = Interrupt(KeyboardInterrupt, step, set())
        interrupt.call(use, pool)
        if interrupt.left > 0:
            break
        assert KeyboardInterrupt in interrupt.raised + interrupt.unraisable
        assert pool.submit(abs, -step).result() == step
    assert step > 5


@pytest.mark.parametrize("end", [Executor.terminate_workers, Executor.kill_workers])
def test_ending_workers_breaks_running_future_and_cancels_pending_ones(tmp_path, end):
    with Executor(1) as pool:
        pid = pool.submit(os.getpid).result()
        running, *pending = (pool.submit(functions.hold_folder, tmp_path / "held") for _ in range(5))
        until((tmp_path / "held").exists)
        end(pool)
        assert not state_of(pid)
        with pytest.raises(RuntimeError):
            pool.submit(int)
    assert isinstance(running.exception(0), BrokenExecutor)
    assert all(future.cancelled() for future in pending)
    assert not concurrent.futures.wait(pending, 0).not_done


def test_kill_workers_shuts_down_executor_that_has_not_started():
    pool = Executor(1)
    pool.kill_workers()
    with pytest.raises(RuntimeError, match="after shutdown"):
        pool.submit(int)


def test_max_workers_is_none_without_own_workers():
    assert [Executor(count, name="x")._max_workers for count in (0, 3)] == [None, 3]


@pytest.mark.parametrize(("argument", "error"), [(threading.Lock(), TypeError), (LoadedBy(int, "x"), BrokenExecutor)])
def test_error_of_initargs_that_cannot_be_sent_names_mp_context(argument, error):
    with pytest.raises(error) as caught, Executor(1, initializer=id, initargs=[argument]) as pool:
        pool.submit(int).result()
    assert "mp_context=" in str(caught.value)


def test_kill_workers_in_callback_cancels_next_call(tmp_path):
    with Executor(1) as pool:
        first, second = pool.submit(functions.wait_for, tmp_path / "end"), pool.submit(int)
        first.add_done_callback(lambda _: pool.kill_workers())
        (tmp_path / "end").touch()
    assert second.cancelled()
