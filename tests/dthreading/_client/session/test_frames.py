# SPDX-License-Identifier: Apache-2.0
"""A frame that a replica would reject fails in its caller."""

import pytest

from dthreading._client.session.calls import Target
from dthreading._client.session.frames import attach_frames, large_call_frame
from dthreading.errors import LimitExceeded
from dthreading.wire.codec import encode
from dthreading.wire.limits import COMMAND_BYTES_MAX, NAME_BYTES_MAX
from dthreading.wire.messages import Call


@pytest.mark.parametrize(
    ("kind", "name", "arguments"),
    [("Queue", "n" * NAME_BYTES_MAX + ".failed", ()), ("Condition", "ready", ("RLock", "\u00e9" * NAME_BYTES_MAX))],
    ids=["name", "argument"],
)
def test_attachment_with_too_long_name_is_refused(kind, name, arguments):
    """A replica would close the connection."""
    with pytest.raises(LimitExceeded, match="NAME_BYTES_MAX"):
        attach_frames(1, 1, Target("shop", name, kind, arguments, 0), None, detaches=0)
    assert attach_frames(1, 1, Target("shop", "n" * NAME_BYTES_MAX, kind, (), 0), None, detaches=0)


def test_call_may_have_exactly_the_maximum_size():
    def body_with(length):
        return encode(Call(1, 0, 1, 1, "put", (bytes(length),), False))

    most = 2 * COMMAND_BYTES_MAX - len(body_with(COMMAND_BYTES_MAX))
    assert len(large_call_frame(body_with(most), parks=False)[4:]) == COMMAND_BYTES_MAX
    with pytest.raises(LimitExceeded, match="COMMAND_BYTES_MAX"):
        large_call_frame(body_with(most + 1), parks=False)
