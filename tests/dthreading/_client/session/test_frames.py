# SPDX-License-Identifier: Apache-2.0
"""A frame that a replica would reject fails in its caller."""

import pytest

from dthreading._client.session.calls import Target
from dthreading._client.session.frames import attach_frames
from dthreading.errors import LimitExceeded
from dthreading.wire.limits import NAME_BYTES_MAX


@pytest.mark.parametrize(
    ("kind", "name", "arguments"),
    [("Queue", "n" * NAME_BYTES_MAX + ".failed", ()), ("Condition", "ready", ("RLock", "\u00e9" * NAME_BYTES_MAX))],
    ids=["name", "argument"],
)
def test_attachment_with_too_long_name_is_refused(kind, name, arguments):
    """A replica would close the connection."""
    with pytest.raises(LimitExceeded, match="NAME_BYTES_MAX"):
        attach_frames(1, 1, Target("shop", name, kind, arguments, 0), None)
    assert attach_frames(1, 1, Target("shop", "n" * NAME_BYTES_MAX, kind, (), 0), None)
