# SPDX-License-Identifier: Apache-2.0
"""The layouts of two files that the embedded replica and its clients map into memory.

**The file of counts** lets a client reuse the answer to a read. The replica counts the changes of each object in it,
and an answer stays valid for as long as the object's count stays the same. The file is an array of unsigned 64-bit
integers in the machine's byte order: the counts, and then a random token that identifies the file.

The replica offers the file to a client with `QueryAnswer(OFFER, (path, token))`. The file is valid only while the
client's connection is open, so a file that an earlier replica has left is never used.

**The file of marks** shows the replica what a client has yet to receive. The embedded group takes nothing from a living
process that the process has received. But a stopped process must not block others with a grant that it has never read,
or with a kept lock that none of its threads is inside. The client notes both as *marks* in a mapped file, which costs
no message and outlasts a restart of the replica. The replica reads the marks only after the session's lease has run
out.

The danger is a client that enters a kept lock just as the replica, having seen no mark, gives that lock to another
process. To prevent this, the client first changes a mark, and then checks its lease. If the lease is still valid, the
replica will see the change. If not, the client uses nothing before the group has acknowledged a later keepalive, and by
then it has been told what was taken back. A file of zeros lets the replica take nothing.

The replica makes one file for each session in the group's folder. But a file system that copies on write, such as
btrfs, needs new blocks when a mapped file changes, and kills the writer with SIGBUS if the disk is full. So on Linux
the marks are in a second file, which is in memory and belongs to the client. The file on disk only leads to it:

1. The replica writes the client's pid into `PID_FIELD`, if it can open that process's descriptors in /proc.
2. The client makes the file in memory, keeps it open, and writes the descriptor's number into `DESCRIPTOR_FIELD`.
3. This replica, or a later one, reads `/proc/PID/fd/NUMBER`, even while the client is stopped.

If step 3 fails, as when the program has closed the descriptor, the replica uses the zeros of the file on disk. The
process then keeps all that it has. Without a pid in step 1, the client maps the file on disk itself. That happens
outside Linux, in a container that the replica cannot see into, and if either side is of release 0.15.0.
"""

import zlib
from typing import Final

from dthreading._system.nonces import presence_of

# --- The file of counts

OFFER: Final = 1
"""The number of the `QueryAnswer` that offers the file.

It must change whenever the layout, `COUNTED_KINDS` or `REUSABLE_READS` do, so that older clients ignore the offer.
"""

COUNTS: Final = 8191
"""The number of counts, which makes the file 64 KiB long.

Objects whose names hash to the same count cost each other round trips, but get no wrong answers.
"""

_INTEGER_BYTES: Final = 8
TOKEN_INDEX: Final = COUNTS
COUNTS_FILE_BYTES: Final = _INTEGER_BYTES * (COUNTS + 1)

COUNTED_KINDS: Final = frozenset({"Array", "Dict", "Event", "List", "Namespace", "Set", "Value"})
"""The kinds of objects whose changes the replica counts."""

REUSABLE_READS: Final = frozenset({"entry", "is_set", "rows", "size"})
"""The operations whose answers a client may reuse."""

REUSABLE_CALLS: Final = REUSABLE_READS | {"wait"}
"""The reusable reads, and the `wait` of an Event.

If such a wait is not counted as a change, its answer is reused as the answer to `is_set`.
"""

CHECK_S: Final = 0.001
"""How long a client relies on the counts after it has seen its connection open.

The counts of a killed replica no longer change, so the next replica waits this long before it changes any object.
"""


def index_of(name: str) -> int:
    """Returns the place of an object's count. The namespace is left out, since a replica may move the object."""
    return zlib.crc32(name.encode(errors="surrogatepass")) % COUNTS


# --- The file of marks

PROMISE: Final = 3
"""The number of the `QueryAnswer` by which a replica says that a session lasts as long as its process.

Its value is the session's nonce. It precedes `Opened` or `Resumed`, and counts until the next of those.
"""

TAKEN_BACK: Final = "taken_back"
"""The code of an error that no caller sees: the call has had no effect, and its client makes it again.

For a Condition's wait, the details are the depth at which to hold the lock, and whether the caller was notified.
"""

# The flags.
IS_IN_USE: Final = 0
"""Set once the client writes marks, in this file or in memory."""
HAS_ENTRIES: Final = 1
"""Set while the object of a class keeps something for the session, such as a leadership, that a call has returned."""

# The bytes after the flags say where the marks are in memory. Each field is a big-endian number, and 0 until it is set.
PID_FIELD: Final = slice(2, 5)
DESCRIPTOR_FIELD: Final = slice(5, 8)

# The kinds of calls that have marks.
GRANT: Final = 1
"""The group can undo the call: an acquire, a get, or a Condition's wait."""
ONLY_WAITS: Final = 2
"""A method of a class that can be called again as long as it waits. Its result is final."""
GUARDED: Final = 3
"""Any other method that may wait. It may have run in part, so it keeps its place."""

CALLS: Final = 8192
"""How many call slots have a mark. A call in a higher slot counts as received, so that the file stays small."""

KEPT_LOCKS: Final = 100
"""The most locks that a process keeps at one time: its service thread checks each of them in every iteration."""

CELLS: Final = 248
"""How many threads can mark that they hold or wait for one kept lock. With more, the lock counts as held."""

_KIND_BITS: Final = 2
_MARK_MASK: Final = 2**32 - 1

# Where the parts of the file begin.
_TOKENS_AT: Final = 8
_CELLS_AT: Final = _TOKENS_AT + 8 * KEPT_LOCKS
_CALLS_AT: Final = _CELLS_AT + CELLS * KEPT_LOCKS
MARKS_FILE_BYTES: Final = _CALLS_AT + 4 * CALLS

_NAME_BYTES: Final = 4
"""How many of a nonce's random bytes tell the files of one process apart. The others stay secret."""


class Marks:
    """The parts of one file of marks, as views of its `MARKS_FILE_BYTES` bytes."""

    __slots__ = ("_cells", "calls", "flags", "tokens")

    def __init__(self, file: memoryview) -> None:
        self.flags = file[:_TOKENS_AT]
        self.tokens = file[_TOKENS_AT:_CELLS_AT].cast("Q")
        """The token of the kept lock that has each row of cells, or 0."""
        self._cells = file[_CELLS_AT:_CALLS_AT]
        self.calls = file[_CALLS_AT:].cast("I")
        """By call slot, `mark_of` the call whose answer the client has not received, or 0."""

    def cells(self, row: int) -> memoryview:
        """Returns the cells of a kept lock. A thread sets one from before its acquire until after its release."""
        return self._cells[row * CELLS : (row + 1) * CELLS]

    def kind_of(self, call_slot: int, number: int) -> int:
        """Returns the kind of that call if the client has not received its answer, and otherwise 0."""
        mark = self.calls[call_slot] if 0 <= call_slot < CALLS else 0
        kind = mark & ((1 << _KIND_BITS) - 1)
        return kind if mark == mark_of(number, kind) else 0

    def is_outside(self, token: int) -> bool:
        """Whether the marks prove that no thread is inside the lock that is kept under this token."""
        tokens = self.tokens.tolist()
        return token in tokens and not any(self.cells(tokens.index(token)))


def mark_of(number: int, kind: int) -> int:
    """Returns the mark of the call with that number in its call slot."""
    return (number << _KIND_BITS | kind) & _MARK_MASK


def file_name(nonce: bytes) -> str:
    """Returns the name of the file of marks for the session with this nonce."""
    return f"{presence_of(nonce)}-{nonce[:_NAME_BYTES].hex()}"


def memory_name(nonce: bytes) -> str:
    """Returns the name of that session's file in memory. It tells the replica that a descriptor still refers to it."""
    return f"dthreading-{file_name(nonce)}"
