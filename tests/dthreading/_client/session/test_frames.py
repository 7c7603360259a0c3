# SPDX-License-Identifier: Apache-2.0
"""A frame that a replica would reject fails in its caller."""

import pytest

from dthreading._client.session.calls import Target
from dthreading._client.session.frames import attach_frames
from dthreading.errors import LimitExceeded
from dthreading.wire.codec import decode
from dthreading.wire.limits import NAME_BYTES_MAX
from dthreading.wire.messages import Lifetime
from dthreading.wire.notes import Note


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


@pytest.mark.parametrize(
    ("kind", "lifetime", "create", "has_data"),
    [
        ("Queue", Lifetime.AUTOMATIC, True, True),
        ("Queue", Lifetime.AUTOMATIC, False, False),
        ("Queue", Lifetime.NAMED, True, False),
        ("Lock", Lifetime.AUTOMATIC, True, False),
    ],
)
def test_note_says_whether_the_lifetime_of_data_depends_on_it(kind, lifetime, create, has_data):
    """Only then does the embedded group upgrade itself."""
    note, _ = attach_frames(1, 1, Target("shop", "x", kind, (), lifetime, create=create), Note("process"))
    assert decode(note[4:]).create == has_data
