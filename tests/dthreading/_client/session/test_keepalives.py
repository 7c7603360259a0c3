# SPDX-License-Identifier: Apache-2.0
"""The place of a keepalive among acknowledgements and uploads, while other threads change the outbox."""

import sys
from collections import deque
from collections.abc import Callable

import pytest

from dthreading._client.session.frames import acknowledge_frame
from dthreading._client.session.lease import BACKLOG_BYTES, Keepalives, has_backlog
from dthreading.wire.codec import encode, frame
from dthreading.wire.messages import Call, Keepalive

FIRST_KEEPALIVE, KEEPALIVE = (frame(encode(Keepalive(7, beat))) for beat in (1, 2))
ACKNOWLEDGEMENT, OTHER_ACKNOWLEDGEMENT = (acknowledge_frame(7, call_slot, 1) for call_slot in (0, 1))
UPLOAD = frame(encode(Call(7, 2, 1, 1, "put", (bytes(BACKLOG_BYTES),), False)))


class Outbox(deque[bytes]):
    """Runs a step of another thread just after the next copy is made."""

    other_thread: Callable[[], object] | None = None

    def copy(self) -> deque[bytes]:
        frames = deque(self)
        step, self.other_thread = self.other_thread, None
        if step is not None:
            step()
        return frames


def connection_with(*frames: bytes) -> tuple[Keepalives, Outbox]:
    outbox = Outbox()
    keepalives = Keepalives(outbox)
    keepalives.send(FIRST_KEEPALIVE)
    outbox.clear()
    outbox.extend(frames)
    return keepalives, outbox


@pytest.mark.parametrize("first", [OTHER_ACKNOWLEDGEMENT, FIRST_KEEPALIVE], ids=["acknowledgement", "keepalive"])
def test_keepalive_directly_follows_the_leading_acknowledgements(first: bytes) -> None:
    keepalives, outbox = connection_with(first, ACKNOWLEDGEMENT, UPLOAD)
    assert list(keepalives.send(KEEPALIVE)) == [UPLOAD]
    assert list(outbox) == [first, ACKNOWLEDGEMENT, KEEPALIVE, UPLOAD]


def test_keepalive_follows_an_acknowledgement_although_another_is_added_meanwhile() -> None:
    keepalives, outbox = connection_with(ACKNOWLEDGEMENT, UPLOAD)
    outbox.other_thread = lambda: outbox.appendleft(OTHER_ACKNOWLEDGEMENT)
    assert list(keepalives.send(KEEPALIVE)) == [UPLOAD]
    assert list(outbox) == [OTHER_ACKNOWLEDGEMENT, ACKNOWLEDGEMENT, KEEPALIVE, UPLOAD]


def test_keepalive_overtakes_an_upload_although_an_acknowledgement_is_written_meanwhile() -> None:
    keepalives, outbox = connection_with(ACKNOWLEDGEMENT, UPLOAD)
    outbox.other_thread = outbox.popleft
    assert list(keepalives.send(KEEPALIVE)) == [UPLOAD]
    assert list(outbox) == [KEEPALIVE, UPLOAD]


def test_writer_finds_an_acknowledgement_first_while_a_keepalive_is_placed() -> None:
    """Otherwise a get could empty the outbox, and return although its acknowledgement is not written."""
    keepalives, outbox = connection_with(ACKNOWLEDGEMENT, UPLOAD)
    first_frames = set()
    profiler = sys.getprofile()
    sys.setprofile(lambda *_: first_frames.add(outbox[0]))
    try:
        keepalives.send(KEEPALIVE)
    finally:
        sys.setprofile(profiler)
    assert first_frames == {ACKNOWLEDGEMENT}


def test_keepalive_comes_first_if_the_first_upload_is_written_meanwhile() -> None:
    next_upload = frame(encode(Call(7, 3, 1, 1, "put", (bytes(BACKLOG_BYTES),), False)))
    keepalives, outbox = connection_with(UPLOAD, next_upload)
    outbox.other_thread = outbox.popleft
    assert next_upload in keepalives.send(KEEPALIVE)
    assert list(outbox) == [KEEPALIVE, next_upload]


def test_keepalive_follows_a_backlog_that_has_only_acknowledgements() -> None:
    backlog = [ACKNOWLEDGEMENT] * (BACKLOG_BYTES // len(ACKNOWLEDGEMENT) + 1)
    keepalives, outbox = connection_with(*backlog)
    assert not keepalives.send(KEEPALIVE)
    assert list(outbox) == [*backlog, KEEPALIVE]


def test_keepalive_behind_a_small_call_does_not_keep_the_next_from_overtaking_an_upload() -> None:
    """Only the connection's first keepalive marks the end of the resent calls."""
    small, third = frame(encode(Call(7, 3, 1, 1, "qsize", (), False))), frame(encode(Keepalive(7, 3)))
    keepalives, outbox = connection_with(small)
    keepalives.send(KEEPALIVE)
    outbox.append(UPLOAD)
    keepalives.send(third)
    assert list(outbox) == [third, small, KEEPALIVE, UPLOAD]


def test_backlog_begins_above_its_limit() -> None:
    assert [has_backlog(deque([bytes(BACKLOG_BYTES), bytes(more)])) for more in (0, 1)] == [False, True]
