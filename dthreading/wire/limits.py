# SPDX-License-Identifier: Apache-2.0
"""Every limit that both sides of the wire know, with its reason. Nothing else may invent a number of this kind."""

from __future__ import annotations

from typing import Final

FRAME_BYTES_MAX: Final = 16 * 1024 * 1024
"""A frame's body. Refused on the length prefix, before memory is taken: a prefix of 4 GB must cost nothing."""

HANDSHAKE_FRAME_BYTES_MAX: Final = 4096
"""A frame before authentication. An unauthenticated peer gets no more of our memory than this."""

NESTING_MAX: Final = 16
"""Nesting depth in a frame. Ours nest four deep; the rest is room for plain values in arguments."""

ELEMENTS_MAX: Final = 65_536
"""Elements of one array or map. A page of a snapshot or of the log has to fit."""

ELEMENTS_PER_FRAME_MAX: Final = 1_048_576
"""Elements of a whole frame. Unpacking one then takes 150 MB at worst, not 1.2 GB. A full page of the log has 30,000,
the largest answer to an operator some 200,000.
"""

INT_BYTES_MAX: Final = 256
"""An int in a call. That is 617 digits: PYTHONINTMAXSTRDIGITS may forbid printing more than 640, and an error message
that names the int must not fail."""

COMMAND_BYTES_MAX: Final = FRAME_BYTES_MAX - 64 * 1024
"""A client's frame. It must fit into a promise or a page of the log."""

NAME_BYTES_MAX: Final = 1024
"""A name or namespace, in UTF-8. A namespace may be a file's path."""

LABEL_BYTES_MAX: Final = 2048
"""A session's label. Ours are 200 characters, which may take six bytes each."""

OP_BYTES_MAX: Final = 64
"""An operation's name. All of ours are shorter than 20."""

ARGUMENTS_MAX: Final = 16
"""Arguments of one call."""

ITEM_BYTES_MAX: Final = 8 * 1024 * 1024
"""A serialized item that travels whole. It must fit a frame, a log record and a catch-up page with room to spare."""

LARGE_ITEM_BYTES_MAX: Final = 256 * 1024 * 1024
"""An item that travels in parts. Every replica keeps it in memory, and writes it to its log and snapshots."""

PART_BYTES: Final = 512 * 1024
"""One such part. The calls of others wait for one part, and not for the whole item."""

ENTRIES_MAX: Final = 1_000_000
"""Entries of one Dict or List. Their order must fit one answer, and each takes 300 bytes on every replica."""

KEY_BYTES_MAX: Final = 64 * 1024
"""A key of a Dict. It always travels whole, also beside the largest value."""

LANES_PER_SESSION_MAX: Final = 65_536
"""Concurrent calls of one process. A call slot costs about 200 bytes on each replica."""

SESSIONS_MAX: Final = 100_000
"""Live sessions of one group. A session costs about 1 KB on a replica, 3.5 KB where its client is connected."""

ATTACHMENTS_PER_SESSION_MAX: Final = 1_000_000
"""Objects that one session is attached to."""

OBJECTS_LISTED_MAX: Final = 1000
"""Objects or sessions in one listing. It must fit a frame; `dthreading locks` says when there are more."""

PROBED_MAX: Final = 2000
"""Holds and waits of one client that are checked for deadlocks. They must fit a frame."""

PLACES_SHOWN: Final = 3
"""Stack frames shown for a thread. The innermost come first."""

PLACE_CHARACTERS_MAX: Final = 300
"""A "file:line" that is shown. The end is kept, since it says more than the beginning."""

SESSION_TTL_MS_MIN: Final = 500
"""The shortest lease. Below it, ordinary scheduling noise on a busy machine would end sessions."""

SESSION_TTL_MS_MAX: Final = 3_600_000
"""The longest lease. Nobody should wait longer than an hour for the dead."""
