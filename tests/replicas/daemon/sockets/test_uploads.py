# SPDX-License-Identifier: Apache-2.0
"""Which of several large frames a replica reads on."""

from unittest.mock import Mock

from dthreading.wire.codec import FrameDecoder, frame
from replicas.daemon.sockets.back_pressure import BYTES_MIN, POLL_S, STALLED_S, TURN_S, Uploads
from tests.replicas.daemon.harness import ManualLoop

SIZE = BYTES_MIN // 2
KEEPALIVE_S = 3.0


class Burst:
    """Five clients begin large frames at once."""

    def __init__(self, loop: ManualLoop, capacity_bytes: int = 0) -> None:
        self._loop = loop
        self._paused: set[int] = set()
        self.core = Mock()
        self.core.clients.pending = []
        self.core.clients.link.return_value.keepalive_due_ms = (loop.time() + KEEPALIVE_S) * 1000
        self.core.clients.session_at = lambda connection: connection
        self.core.machine.sessions = {}
        self.uploads = Uploads(Mock(set_reading=self._set_reading), loop)
        self.uploads.set_capacity(capacity_bytes)
        for connection in (1, 2, 3, 4, 5, 1):
            self.uploads.on_data(self.core, connection, SIZE)

    def _set_reading(self, connection: int, *, is_reading: bool) -> None:
        (self._paused.discard if is_reading else self._paused.add)(connection)

    def paused_after(self, seconds: float) -> set[int]:
        self._loop.advance(seconds)
        return self._paused


def test_uploads_take_turns_in_order(loop: ManualLoop) -> None:
    burst = Burst(loop)
    assert burst.paused_after(POLL_S) == {3, 4, 5}
    burst.uploads.end(2)
    assert burst.paused_after(POLL_S) == {4, 5}


def test_large_replica_reads_all_at_once(loop: ManualLoop) -> None:
    assert not Burst(loop, capacity_bytes=40 * SIZE).paused_after(0)


def test_frame_above_the_bound_is_read_alone(loop: ManualLoop) -> None:
    burst = Burst(loop)
    for connection in range(1, 6):
        burst.uploads.end(connection)
    burst.core.clients.pending = [b"small"]
    for connection in (1, 2):
        burst.uploads.on_data(burst.core, connection, 2 * BYTES_MIN)
    assert burst.paused_after(POLL_S) == {2}


def test_stalled_uploads_stop_counting(loop: ManualLoop) -> None:
    assert Burst(loop).paused_after(STALLED_S + 2 * POLL_S) == {5}


def test_stuck_log_lets_uploads_begin_slowly_and_then_not_at_all(loop: ManualLoop) -> None:
    burst = Burst(loop)
    burst.core.clients.pending = [bytes(BYTES_MIN)]
    for connection in (1, 2):
        burst.uploads.end(connection)
    assert burst.paused_after(POLL_S) == {3, 4, 5}
    assert burst.paused_after(TURN_S + POLL_S) == {4, 5}
    burst.core.clients.pending *= 2
    assert burst.paused_after(2 * TURN_S) == {4, 5}


def test_holder_and_small_upload_wait_only_until_their_keepalives_are_due(loop: ManualLoop) -> None:
    burst = Burst(loop)
    burst.core.clients.pending = [bytes(2 * BYTES_MIN)]
    burst.core.machine.sessions = {3: Mock(holdings={}), 4: Mock(holdings={1: "a lock"})}
    burst.uploads.on_data(burst.core, 6, 200_000)
    assert burst.paused_after(KEEPALIVE_S / 2) == {3, 4, 5, 6}
    assert burst.paused_after(KEEPALIVE_S) == {3, 5}


def test_many_holders_are_not_read_all_at_once(loop: ManualLoop) -> None:
    burst = Burst(loop)
    burst.core.clients.pending = [bytes(2 * BYTES_MIN)]
    burst.core.machine.sessions = dict.fromkeys((3, 4, 5), Mock(holdings={1: "a lock"}))
    assert burst.paused_after(KEEPALIVE_S + 2 * POLL_S) == {5}
    burst.uploads.end(3)
    assert not burst.paused_after(2 * POLL_S)


def test_process_that_has_exited_does_not_wait(loop: ManualLoop) -> None:
    burst = Burst(loop)
    burst.core.clients.may_pause = lambda connection: connection != 5
    assert burst.paused_after(POLL_S) == {3, 4}


def test_decoder_knows_the_size_of_an_incomplete_frame() -> None:
    decoder, framed = FrameDecoder(), frame(bytes(100))
    sizes = []
    for part in (framed[:2], framed[2:50], framed[50:]):
        decoder.feed(part)
        sizes.append(decoder.awaited_bytes)
    assert sizes == [0, 100, 0]
