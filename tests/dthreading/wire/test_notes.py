# SPDX-License-Identifier: Apache-2.0
"""A note as the `Attach` that carries it."""

from dthreading.wire.codec import decode, encode
from dthreading.wire.messages import Note, note_in


def test_note_survives_the_wire() -> None:
    note = Note("process", "program", 5, is_outlived=True, ended="a b", owner="crawl", has_raised=True)
    assert note_in(decode(encode(note.about(7, "n", "crawl.pages")))) == note


def test_other_attachments_are_no_notes() -> None:
    attach = Note("process").about(7, "n")
    assert note_in(attach._replace(handle=1)) is None
    assert note_in(attach._replace(arguments=(1, *attach.arguments[1:]))) is None
