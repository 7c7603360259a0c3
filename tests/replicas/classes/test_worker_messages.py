# SPDX-License-Identifier: Apache-2.0
"""Encoding and framing the messages between a leader and its workers."""

from typing import Any

import pytest

from replicas.classes.worker_messages import Change, WorkerFailed, frame, frames, pack, unpack


@pytest.mark.parametrize(
    "message",
    [Change((1, "digest"), False, ((0, 2, b"new"),), {1: {2: b"row", 3: None}, 4: None}), 2**70, -(2**70), "\udcff"],
    ids=["integer keys", "large integer", "large negative integer", "lone surrogate"],
)
def test_unpack_inverts_pack(message: Any) -> None:
    assert unpack(pack(message)) == message


@pytest.mark.parametrize("chunk_bytes", [1, 7, 1000])
def test_frames_are_independent_of_chunk_boundaries(chunk_bytes: int) -> None:
    messages = [WorkerFailed(1, (2, 3, 4), "limit", "why"), (), b"x" * 100]
    data, buffer, received = b"".join(map(frame, messages)), bytearray(), []
    for start in range(0, len(data), chunk_bytes):
        buffer += data[start : start + chunk_bytes]
        received += frames(buffer)
    assert (received, buffer) == (messages, b"")


def test_incomplete_frame_stays_in_buffer() -> None:
    buffer = bytearray(frame("first") + frame("second")[:-1])
    assert (list(frames(buffer)), buffer) == (["first"], frame("second")[:-1])
