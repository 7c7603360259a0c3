# SPDX-License-Identifier: Apache-2.0
"""Every limit that both sides of the wire know, with its reason."""

from typing import Final

FRAME_BYTES_MAX: Final = 16 * 1024 * 1024
"""The size of a frame's body. The length prefix is checked before any memory is allocated."""

HANDSHAKE_FRAME_BYTES_MAX: Final = 4096
"""The size of a frame before its sender is authenticated. It bounds the memory that an unknown peer can use."""

NESTING_MAX: Final = 16
"""The depth of arrays and maps in a frame. Messages need four levels, and the rest is for values in arguments."""

ELEMENTS_MAX: Final = 65_536
"""The elements of one array or map in a frame. A page of a snapshot or of the log has to fit."""

ELEMENTS_PER_FRAME_MAX: Final = 1_048_576
"""The elements of all arrays and maps in a frame. This bounds the memory for unpacking a frame to 150 MB.

A full page of the log has 30,000 elements, and the largest answer to an operator about 200,000.
"""

INT_BYTES_MAX: Final = 256
"""The size of an integer argument of a call. That is 617 digits: PYTHONINTMAXSTRDIGITS may forbid printing more than
640, and an error message that names the int must not fail.
"""

COMMAND_BYTES_MAX: Final = FRAME_BYTES_MAX - 64 * 1024
"""The size of one call, except items that travel in parts. It must fit into a promise or a page of the log."""

NAME_BYTES_MAX: Final = 1024
"""The length of an object's name or of a namespace, in UTF-8. A namespace may be a file's path."""

LABEL_BYTES_MAX: Final = 2048
"""The length of the label that describes a process. Clients send up to 200 characters, of up to six bytes each."""

OP_BYTES_MAX: Final = 64
"""The length of an operation's name. All of ours are shorter than 20."""

ARGUMENTS_MAX: Final = 16
"""The arguments of one operation."""

ITEM_BYTES_MAX: Final = 8 * 1024 * 1024
"""The size of a serialized item that is sent in one piece. It must fit a frame, a log record and a catch-up page with
room to spare.
"""

LARGE_ITEM_BYTES_MAX: Final = 256 * 1024 * 1024
"""The size of any serialized item. Every replica keeps it in memory, and writes it to its log and snapshots."""

PART_BYTES: Final = 512 * 1024
"""The size of the parts in which a large item is sent. Other calls wait for one part, not for the whole item."""

ENTRIES_MAX: Final = 1_000_000
"""The entries of one Dict or List. Their order must fit one answer, and each takes 300 bytes on every replica."""

DELAY_US_MAX: Final = 1 << 62
"""A time to live or a delay, in microseconds. Added to the group's time, it must fit 64 bits."""

KEY_BYTES_MAX: Final = 64 * 1024
"""The size of a key of a Dict. A key is never sent in parts, so it must fit one call with the largest value."""

LANES_PER_SESSION_MAX: Final = 65_536
"""The calls that one process has in progress at a time.

Each has a *call slot*, which this constant's name calls a lane: the record that keeps a resent call from happening
twice. A record takes 200 bytes on a replica, so the limit bounds the memory that one session can use for them.
"""

SESSIONS_MAX: Final = 100_000
"""The open sessions of one group. A session costs about 1 KB on a replica, 3.5 KB where its client is connected."""

ATTACHMENTS_PER_SESSION_MAX: Final = 1_000_000
"""The objects that one process uses at a time."""

OBJECTS_LISTED_MAX: Final = 1000
"""The objects or sessions that a command lists. The list must fit a frame."""

KEEPALIVES_PER_LEASE: Final = 3
"""How many keepalives are sent during one lease, so that a single late one does not end it."""

PROBED_MAX: Final = 2000
"""The holds and waits of one process that are checked for deadlocks. They must fit a frame."""

PLACES_SHOWN: Final = 3
"""The source lines that are shown of a thread's stack. The innermost come first."""

PLACE_CHARACTERS_MAX: Final = 300
"""The length of each "file:line" that is shown. The end is kept, since it says more than the beginning."""

SESSION_TTL_MS_DEFAULT: Final = 10_000
"""The lease of a program that sets none, in milliseconds."""

SESSION_TTL_MS_MIN: Final = 500
"""The shortest lease, in milliseconds. Below it, ordinary scheduling noise on a busy machine would end sessions."""

SESSION_TTL_MS_MAX: Final = 3_600_000
"""The longest lease, in milliseconds. It bounds the wait for what a dead process has held."""
