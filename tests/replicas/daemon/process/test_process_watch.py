# SPDX-License-Identifier: Apache-2.0
"""Detecting process exit through the kernel. A live process is never reported as dead."""

import asyncio
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from dthreading._system.processes import pid_space
from replicas.daemon.process.loop import Loop
from replicas.daemon.process.process_watch import ProcessWatch


@pytest.fixture
def child() -> Iterator[subprocess.Popen[bytes]]:
    """A process that lives until its standard input ends."""
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        yield process


def count_descriptors() -> int:
    return len(list(Path("/proc/self/fd").iterdir()))


def test_lower_limit_ends_the_newest_watches(child: subprocess.Popen[bytes]) -> None:
    died: asyncio.Queue[int] = asyncio.Queue()

    async def watch() -> None:
        deaths = ProcessWatch(asyncio.get_running_loop(), 3, died.put_nowait)  # type: ignore[arg-type]
        deaths.watch({1: child.pid, 2: child.pid, 3: child.pid})
        descriptors = count_descriptors()
        deaths.set_limit(1)
        assert count_descriptors() == descriptors - 2
        deaths.watch({4: child.pid})
        deaths.set_limit(2)
        deaths.watch({5: child.pid})
        child.kill()
        assert {await died.get(), await died.get()} == {1, 5}
        assert died.empty()
        deaths.close()

    with asyncio.Runner(loop_factory=Loop) as runner:
        runner.run(watch())


@pytest.mark.parametrize("built_in", [True, False])
def test_process_exit_is_reported_once(
    child: subprocess.Popen[bytes], monkeypatch: pytest.MonkeyPatch, *, built_in: bool
) -> None:
    """A zombie counts as exited. Interpreters without `os.pidfd_open` behave the same."""
    if not built_in:
        monkeypatch.delattr(os, "pidfd_open", raising=False)
    died: asyncio.Queue[int] = asyncio.Queue()

    async def watch() -> None:
        deaths = ProcessWatch(asyncio.get_running_loop(), 3, died.put_nowait)  # type: ignore[arg-type]
        deaths.watch({1: child.pid, 2: os.getpid(), 3: child.pid, 4: child.pid})
        deaths.watch({1: 0})
        assert child.stdin is not None
        child.stdin.close()
        assert await died.get() == 3  # the fourth was one too many
        deaths.watch({5: child.pid})
        assert await died.get() == 5
        child.wait()
        deaths.watch({6: child.pid})
        assert await died.get() == 6
        assert died.empty()
        deaths.close()

    with asyncio.Runner(loop_factory=Loop) as runner:
        runner.run(watch())


def test_pidfd_open_failure_reports_no_exit(monkeypatch: pytest.MonkeyPatch) -> None:
    """An old kernel or a sandbox may refuse the call."""

    def refuses(process: int, flags: int = 0) -> int:
        raise PermissionError(process)

    monkeypatch.setattr(os, "pidfd_open", refuses, raising=False)

    async def watch() -> None:
        ProcessWatch(asyncio.get_running_loop(), 3, lambda _: pytest.fail("nobody knows")).watch({1: 1})  # type: ignore[arg-type]
        await asyncio.sleep(0)

    with asyncio.Runner(loop_factory=Loop) as runner:
        runner.run(watch())


def test_pid_space_differs_between_pid_namespaces() -> None:
    """A container has its own pids, even if it shares everything else."""
    unshare = shutil.which("unshare")
    ask = [sys.executable, "-c", "from dthreading._system.processes import pid_space; print(pid_space())"]
    if unshare is None or subprocess.run([unshare, "-Urpf", "true"], check=False, capture_output=True).returncode:
        pytest.skip("no namespaces can be made here")
    others = subprocess.run([unshare, "-Urpf", *ask], check=True, capture_output=True, text=True).stdout.strip()
    ours = subprocess.run(ask, check=True, capture_output=True, text=True).stdout.strip()
    assert ours == str(pid_space()) != others
