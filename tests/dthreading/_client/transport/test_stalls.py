# SPDX-License-Identifier: Apache-2.0
"""A process whose service thread is starved by C calls that keep the GIL."""

import sys
from contextlib import closing
from typing import Any
from unittest.mock import Mock, patch

import pytest
from client_fake import Fake

from dthreading._client.settings.config import Settings
from dthreading._client.transport.client import Client
from dthreading._client.transport.stalls import Stalls
from dthreading.wire.messages import Open, Resume
from tests.call_helpers import said

BUSY = """
import ctypes
import dthreading

keep_gil = ctypes.PyDLL(None).usleep
"""

posix_only = pytest.mark.skipif(sys.platform == "win32", reason="calls usleep")


def test_starvation_ends_after_listening_in_vain() -> None:
    stalls = Stalls(2.0)
    stalls.expected_at = 10.0
    assert stalls.record_stall(13.0) == 3.0
    stalls.record_silence(14.9)
    assert stalls.longest_s == 3.0
    stalls.record_silence(15.0)
    assert stalls.longest_s == stalls.io_s == stalls.connect_s == 0


def test_input_does_not_prolong_starvation_for_ever() -> None:
    stalls = Stalls(2.0)
    stalls.expected_at = 10.0
    stalls.record_stall(13.0)
    stalls.restart_listening(100.0)
    stalls.record_silence(100.0)
    assert stalls.longest_s == 0


@posix_only
def test_series_of_c_calls_keeps_session_and_connection(fake: Fake, run: Any) -> None:
    program = run(
        BUSY
        + """
dthreading.configure(lease=1)
held = call(target(), "acquire", (True, 1), ACQUIRE)
for _ in range(8):
    keep_gil(450_000)
say(runtime.client().holds_are_valid(held.session))
"""
    )
    assert program.communicate(timeout=60)[0] == "True\n"
    assert len({message.nonce for message in said(fake, Open)}) == 1
    assert len(said(fake, Resume)) <= 1


@posix_only
def test_first_call_is_answered_beside_c_calls(run: Any) -> None:
    """Each C call is longer than a replica's time to answer, and together they are longer than the lease."""
    program = run(
        BUSY
        + """
dthreading.configure(lease=1)
caller = threading.Thread(target=lambda: say(call(target(), "echo", (7,), READ).value))
caller.start()
while caller.is_alive():
    keep_gil(300_000)
"""
    )
    output, errors = program.communicate(timeout=60)
    assert output == "(7,)\n", errors


@posix_only
def test_first_call_is_answered_after_first_stall_longer_than_lease(run: Any) -> None:
    """The service thread releases the GIL several times while it dials, and reads the clock only afterwards."""
    program = run(
        BUSY
        + """
from dthreading._client.transport import dialer

def connect_beside_c_calls(*arguments, connect=dialer._connect):
    for _ in range(5):
        keep_gil(300_000)
        time.sleep(0.001)
    return connect(*arguments)

dialer._connect = connect_beside_c_calls
dthreading.configure(lease=1)
say(call(target(), "echo", (7,), READ).value)
"""
    )
    output, errors = program.communicate(timeout=60)
    assert output == "(7,)\n", errors


def test_call_raises_if_service_thread_is_stuck(run: Any) -> None:
    program = run(
        """
        import dthreading
        from dthreading._client.transport import dialer

        dialer._connect = lambda *_: threading.Event().wait()
        dthreading.configure(lease=1)
        try:
            call(target(), "echo", (7,), READ)
        except GroupUnreachable:
            say("unreachable")
            os._exit(0)
        """
    )
    assert program.communicate(timeout=60)[0] == "unreachable\n"


@posix_only
def test_starved_process_learns_of_loss_when_group_is_silent(fake: Fake, run: Any) -> None:
    fake.mute_keepalives = True
    program = run(
        BUSY
        + """
lost = []
dthreading.configure(lease=1, on_lost=lost.append)
call(target(), "acquire", (True, 1), ACQUIRE)
while not lost:
    keep_gil(150_000)
say("lost")
"""
    )
    assert program.communicate(timeout=60)[0] == "lost\n"


def test_thread_class_loads_primitives(run: Any) -> None:
    """So that the import does not have to run beside the program's threads."""
    program = run(
        """
        import dthreading
        say("dthreading._client.loader" in sys.modules, dthreading.Thread is threading.Thread)
        say("dthreading._client.loader" in sys.modules, dthreading.Timer is threading.Timer)
        """
    )
    program.ends(says="False True\nTrue True")


def test_starved_thread_without_a_connection_blames_the_group_for_its_silence(nobody: str) -> None:
    with closing(Client(Settings(servers=(nobody,)), threaded=False)) as client:
        service = client._service
        service._after_starved_poll(Mock(is_answered=False, ready=False), [], 10.0)
        assert not service.stalls.is_excused


@pytest.mark.parametrize(
    ("is_over", "is_excused", "is_reported"), [(True, True, True), (False, True, False), (False, False, True)]
)
def test_stall_delays_the_report_of_jeopardy_but_not_of_a_loss(
    nobody: str, is_over: bool, is_excused: bool, is_reported: bool
) -> None:
    with closing(Client(Settings(servers=(nobody,)), threaded=False)) as client:
        service = client._service
        service.stalls.is_excused = is_excused
        with patch.object(service, "_reporter") as reporter, patch.object(service, "_silence_log"):
            service._report(Mock(over=is_over, in_doubt=lambda _: False), 10.0)
    assert reporter.report.called is is_reported
