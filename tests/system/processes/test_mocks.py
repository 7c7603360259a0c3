# SPDX-License-Identifier: Apache-2.0
"""The client under the mocks of a user's test: it works, or its call raises and names the cause."""

import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster import ROOT, Cluster
from tests.system.programs import Programs, temporary_home, unconfigured_environment


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1) as one:
        yield one


UNDER_MOCKS = """
import contextlib, logging, sys, threading
from unittest import mock

logging.disable()  # a slow start is logged, and each record has the pid
NAMES = '''fcntl.fcntl os.getpid os.pipe os.urandom select.poll select.select subprocess.Popen subprocess.run
    time.clock_gettime time.monotonic time.sleep'''.split()
if sys.argv[1] == "before":
    import dthreading
    NAMES += ["threading.Thread.run", "threading.Thread.start"]
with contextlib.ExitStack() as stack:
    mocks = {name: stack.enter_context(mock.patch(name)) for name in [*NAMES, "threading.Thread"]}
    import dthreading
    with dthreading.Lock(name="report") as is_held:
        print(is_held, [name for name, one in mocks.items() if one.called], flush=True)
with dthreading.Lock(name="report") as is_held:
    print(is_held, flush=True)
"""


@pytest.mark.parametrize("imported", ["before", "under"])
def test_first_lock_starts_embedded_group_without_calling_mocks(tmp_path: Path, imported: str) -> None:
    with (
        temporary_home() as home,
        Programs(unconfigured_environment(home, PYTHONPATH=str(ROOT)), tmp_path) as start,
    ):
        start.run(["-c", UNDER_MOCKS, imported]).ends(says=("True []", "True"))


def test_lock_is_kept_when_the_pid_is_mocked(start: Programs) -> None:
    """Another pid would look like a fork, after which a process holds nothing."""
    program = start("""
        from unittest import mock
        lock = threading.RLock(name="report")
        with lock, mock.patch("os.getpid", return_value=1):
            fence = lock.fence
            with lock:
                say(lock.fence == fence, threading.Lock(name="other").acquire())
    """)
    program.ends(says=("True True",), complains=None)


def test_call_raises_while_thread_start_has_been_mocked_since_the_import(start: Programs) -> None:
    program = """
        from unittest import mock
        with mock.patch("threading.Thread.start"):
            import dthreading
            try:
                dthreading.Lock(name="report").acquire()
            except dthreading.GroupUnreachable as error:
                print(error)
        print(dthreading.Lock(name="report").acquire())
    """
    says = ("the client's thread does not start: import dthreading before mocking Thread.start", "True")
    start.run(["-c", textwrap.dedent(program)]).ends(says=says, complains=None)


BANNED = """
    import asyncio, logging
    from unittest import mock
    import dthreading.asyncio
    from dthreading._client.transport import blocked_calls
    blocked_calls.BLOCKED_S = blocked_calls.TASK_BLOCKED_S = 0.1
    logging.disable()
    lock, loop = threading.Lock(name="report"), asyncio.new_event_loop()
    ban = mock.patch("socket.socket", side_effect=RuntimeError("no network"))
"""


@pytest.mark.parametrize(
    ("patch", "call", "cause"),
    [
        ("ban", "lock.acquire()", "RuntimeError: no network"),
        ("ban", "loop.run_until_complete(dthreading.asyncio.Lock(name='report').acquire())", "no network"),
        ("mock.patch('socket.socket')", "lock.acquire()", "Error"),
    ],
    ids=["thread", "coroutine", "mock without error"],
)
def test_main_threads_wait_raises_under_ban_on_sockets(start: Programs, patch: str, call: str, cause: str) -> None:
    program = start(f"""{BANNED}
    with {patch}:
        try:
            {call}
        except threading.GroupUnreachable as error:
            say(error)
    blocked_calls.BLOCKED_S = 600
    say(lock.acquire())
    """)
    message = program.hears()
    assert message.startswith("a mock or a network ban blocks this process")
    assert cause in message
    program.ends(says=("True",))


def test_call_with_timeout_raises_if_client_keeps_fake_os_of_ended_patch(start: Programs) -> None:
    """As after a first lock under pyfakefs. The client will never connect, and a free lock must not look busy."""
    program = start(f"""{BANNED}
    blocked_calls.os = mock.Mock()
    with ban:
        try:
            say(lock.acquire(timeout=20))
        except threading.GroupUnreachable:
            say("raised")
    """)
    program.ends(says=("raised",), complains=None)


@pytest.mark.parametrize(
    "call",
    [
        "threading.Event(name='done').wait(2)",
        "loop.run_until_complete(dthreading.asyncio.Queue(name='jobs').put_many([1], timeout=2))",
        "loop.run_until_complete(asyncio.wait_for(dthreading.asyncio.Queue(name='jobs').get(), 2))",
    ],
    ids=["thread", "coroutine", "wait_for"],
)
def test_main_threads_timed_wait_times_out_under_ban_on_sockets(start: Programs, call: str) -> None:
    program = start(f"""{BANNED}
    with ban:
        try:
            say({call})
        except (TimeoutError, asyncio.QueueFull):
            say(False)
    """)
    program.ends(says=("False",))


def test_main_threads_wait_raises_under_ban_on_lookups(start: Programs) -> None:
    lines = f"""{BANNED}
    mock.patch("socket.getaddrinfo", side_effect=RuntimeError("no lookups")).start()
    lock.acquire()
    """
    program = start(lines, DTHREADING_SERVERS="replica.invalid:1")
    program.ends(1, complains="blocks this process: looking up replica.invalid:1 failed: no lookups")


def test_other_threads_wait_outlasts_ban_on_sockets(start: Programs) -> None:
    program = start(f"""{BANNED}
    from dthreading._client.transport import runtime
    waiter = threading.Thread(target=lambda: say(lock.acquire()))
    with ban:
        waiter.start()
        while runtime.client().service.session is None:
            time.sleep(0.01)
        try:
            threading.Event(name="never").wait()
        except threading.GroupUnreachable:
            say("raised")
    waiter.join()
    """)
    program.ends(says=("raised", "True"))
