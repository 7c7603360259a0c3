# SPDX-License-Identifier: Apache-2.0
"""The client in a program that patches system functions or closes the client's descriptors.

Non-blocking calls raise within one lease and blocking calls keep waiting. The error is logged once, and the
client recovers when its cause is gone.
"""

from typing import Any
from unittest.mock import Mock

import pytest
from client_fake import Fake

from dthreading._client.transport import service
from dthreading._system.os_calls import BlockedByPatch
from dthreading.errors import GroupUnreachable, ProtocolError

SETTINGS = """
        import logging, select, socket
        from unittest import mock
        os.environ["DTHREADING_LEASE"] = "1"
        lines = []
        handler = logging.Handler()
        handler.emit = lambda record: lines.append(record.getMessage())
        logging.getLogger("dthreading").addHandler(handler)
        threading.excepthook = lines.append
"""


@pytest.mark.parametrize("effect", ["side_effect=AssertionError('none of that here')", "return_value=0"])
@pytest.mark.deep
def test_call_works_or_raises_when_stdlib_is_patched(run: Any, effect: str) -> None:
    program = run(f"""{SETTINGS}
        for name in (
            "socket.socket", "socket.socket.connect", "os.urandom", "threading.Thread.start", "threading.Thread",
            "select.poll", "select.select", "time.monotonic", "time.clock_gettime", "time.sleep", "os.pipe", "os.read",
            "os.write", "os.fstat", "os.close",
        ):
            runtime.client().close()
            lines.clear()
            with mock.patch(name, {effect}):
                try:
                    call(target(), "echo", (), READ)
                except (GroupUnreachable, AssertionError) as error:
                    say(name, type(error).__name__)
            assert len(lines) <= 2, (name, lines)
            call(target(), "echo", (), READ)
        say("all is well")
    """)
    program.ends(says="socket.socket GroupUnreachable\nsocket.socket.connect GroupUnreachable\nos.fstat Group")


def test_mocked_open_does_not_affect_client(run: Any) -> None:
    """`mock_open` replaces the builtin for all files, including those in /proc."""
    program = run(f"""{SETTINGS}
        from dthreading._system import processes
        with mock.patch("builtins.open", mock.mock_open(read_data="made up")):
            call(target(), "echo", (), READ)
            say(processes.find(os.getpid()).pid == os.getpid())
    """)
    program.ends(says="True")


def test_blocking_call_waits_until_patch_is_removed(run: Any) -> None:
    program = run(f"""{SETTINGS}
        real = threading.Thread
        waiter = real(target=lambda: say("got", call(target(), "acquire", (True, 1), ACQUIRE).value), daemon=True)
        with mock.patch("socket.socket", side_effect=AssertionError("no network in unit tests")):
            waiter.start()
            while not lines:
                time.sleep(0.01)
        waiter.join(20)
        (line,) = lines
        said, _, more = line.partition(" for ")
        say(said, more.partition(" s, ")[2])
    """)
    program.ends(says="got 1\nno replica has answered and calls that can wait keep waiting: ")


def test_unexpected_service_error_is_logged_once_and_survived(run: Any) -> None:
    program = run(f"""{SETTINGS}
        call(target(), "echo", (), READ)
        service = runtime.client()._service
        with mock.patch.object(service.dialer, "tick", side_effect=RuntimeError("a bug of ours")) as tick:
            service.wake()
            while tick.call_count < 5:
                time.sleep(0.01)
        call(target(), "echo", (), READ)
        say([line for line in lines if "lease" not in line and "has answered for" not in line])
    """)
    program.ends(says=str(["an error in the client's service thread, which goes on trying"]))


def test_frozen_clocks_do_not_end_the_lease(run: Any) -> None:
    """Libraries that freeze time search every module for the clock functions, and replace them."""
    program = run(f"""{SETTINGS}
        real = {{id(one): one for one in (time.monotonic, time.sleep, time.clock_gettime, os.fstat, os.read, os.write)}}
        for name, module in list(sys.modules.items()):
            if name.startswith("dthreading"):
                for attribute, value in list(vars(module).items()):
                    is_standard = attribute in getattr(module, "_forwarded", ())  # it belongs to `threading` or `queue`
                    assert is_standard or id(value) not in real, (name, attribute)
        call(target(), "echo", (), READ)
    """)
    program.ends()


def test_client_falls_back_to_select_without_poll(run: Any) -> None:
    """eventlet removes `select.poll`, since it would block other greenlets."""
    program = run("""
        import subprocess
        code = "import select; del select.poll, select.__spec__; import dthreading; " + (
            "lock = dthreading.Lock(name='green'); print([lock.acquire() and lock.release() for _ in range(3)])"
        )
        subprocess.run([sys.executable, "-c", code], check=True)
    """)
    program.ends(says="[None, None, None]")


def test_late_thread_monkeypatch_raises_instead_of_hanging(run: Any) -> None:
    program = run("""
        import _thread
        _thread.get_ident = lambda real=_thread.get_ident: real()
        try:
            call(target(), "acquire", (True, 1), ACQUIRE)
        except GroupUnreachable as error:
            say(error)
    """)
    program.ends(says="let that be patched in before the import")


# --- descriptors ---

NEIGHBOURS = """
        import socket, tempfile
        call(target(), "echo", (), READ)
        ours = sorted(int(name) for name in os.listdir("/proc/self/fd") if int(name) > 2)

        def check(files, pairs):
            for number, status in files:
                assert os.path.samestat(os.fstat(number), status), "closed"
                assert os.fstat(number).st_size == 0, "written into"
            for ours, theirs in pairs:
                theirs.setblocking(False)
                try:
                    raise AssertionError(theirs.recv(99))
                except BlockingIOError:
                    theirs.close()
                    ours.close()

        def empty_file():
            number = os.open(tempfile.mkstemp()[1], os.O_RDWR)
            return number, os.fstat(number)
"""


@pytest.mark.parametrize(
    "closing",
    [
        "os.closerange(3, 256)",
        "os.closerange(3, 65536)",
        "[os.close(number) for number in ours if number != 3 and os.path.exists(f'/proc/self/fd/{number}')]",
    ],
)
def test_session_survives_closing_all_descriptors(fake: Fake, run: Any, closing: str) -> None:
    """Daemons do this. Their next files reuse the numbers, and the client must not write to those."""
    program = run(f"""{NEIGHBOURS}
        fence = call(target(), "acquire", (True, 1), ACQUIRE).value
        {closing}
        files = [empty_file() for _ in range(20)]
        pairs = [socket.socketpair() for _ in range(20)]
        call(target("other"), "echo", (), READ)
        call(target(), "release", (fence,), RELEASE)
        check(files, pairs)
    """)
    program.ends()
    assert fake.state.next_session == 101, "only one session was opened"


@pytest.mark.parametrize("cookie", ["link.SO_COOKIE", 9999], ids=["this kernel", "one without cookies"])
@pytest.mark.parametrize("sort", ["file", "socket"])
@pytest.mark.deep
def test_reused_descriptor_number_is_not_touched(run: Any, sort: str, cookie: object) -> None:
    program = run(f"""
        from dthreading._client.transport import link
        link.SO_COOKIE = {cookie}
        {NEIGHBOURS}
        files, pairs = [], []
        for number in ours:
            if not os.path.exists(f"/proc/self/fd/{{number}}"):
                continue
            if {sort!r} == "file":
                os.dup2(empty_file()[0], number)
                files.append((number, os.fstat(number)))
            else:
                pairs.append(socket.socketpair())
                os.dup2(pairs[-1][0].fileno(), number)
        for _ in range(3):
            call(target(), "echo", (), READ)
        runtime.client().close()
        check(files, pairs)
    """)
    program.ends()


def test_forked_childs_reused_descriptors_are_not_closed(run: Any) -> None:
    program = run(f"""{NEIGHBOURS}
        import gc, warnings
        warnings.simplefilter("ignore")  # a fork with threads
        child = os.fork()
        if not child:
            os.closerange(3, 65536)
            files = [empty_file() for _ in range(40)]
            gc.collect()
            call(target(), "echo", (), READ)
            check(files, [])
            os._exit(0)
        assert os.waitpid(child, 0)[1] == 0
    """)
    program.ends()


def test_repeated_error_is_logged_once_and_pauses_grow_until_the_thread_has_recovered(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    pauses_s: list[float] = []
    monkeypatch.setattr(service, "sleep", pauses_s.append)
    clock = Mock(return_value=0.0)
    errors = service.ServiceErrors(Mock(), clock)
    for _ in range(6):
        clock.return_value += service.RECOVERED_S / 2
        errors.recover(RuntimeError("a bug"), None)
    assert len(caplog.records) == 1
    assert pauses_s == [0.05, 0.1, 0.2, 0.4, 0.5, 0.5]
    errors.recover(KeyError("another bug"), None)
    assert len(caplog.records) == 2

    clock.return_value += 2 * service.RECOVERED_S
    errors.recover(RuntimeError("a bug"), None)
    assert len(caplog.records) == 3
    assert pauses_s[-1] == 0.05


@pytest.mark.parametrize(
    ("error", "cluster", "expected"),
    [
        pytest.param(AssertionError("no network"), "", BlockedByPatch, id="never connected"),
        pytest.param(AssertionError("no network"), "group", GroupUnreachable, id="connected before"),
        pytest.param(ProtocolError("no replica"), "", GroupUnreachable, id="an error of ours"),
    ],
)
def test_error_is_put_down_to_a_patch_only_if_it_is_foreign_and_precedes_any_connection(
    monkeypatch: pytest.MonkeyPatch, error: Exception, cluster: str, expected: type[Exception]
) -> None:
    monkeypatch.setattr(service, "sleep", lambda _: None)
    dialer = Mock(cluster=cluster, last_error=None)
    service.ServiceErrors(dialer, lambda: 0.0).recover(error, None)
    assert type(dialer.last_error) is expected
    assert str(error) in str(dialer.last_error)
