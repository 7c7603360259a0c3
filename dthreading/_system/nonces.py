# SPDX-License-Identifier: Apache-2.0
"""Builds and parses a session's *nonce*: random bytes, followed by the identity of the session's process.

A session is known by its nonce before it has an id. A *pid space* is where process ids mean the same: one boot of one
machine, and one pid namespace on it. A replica in the same pid space as a session's process can see that process die.

    bytes   content
    0-7     random, and secret: whoever knows the whole nonce can resume the session
    8-10    the *mark* "dth", which shows that the next two fields are not random
    11-13   the start time of the process in *ticks* (hundredths of a second), modulo 2**24
    14-15   a part of the stack's address, which changes with each `exec` and so identifies the *program*
    16-     "PID_SPACE/PID", if the pid space is known

A stored session may have a nonce without the mark. Its start time and its program are then unknown.

`marked` builds the first 16 bytes, and `make_nonce` appends the rest. The other public functions read a nonce.
"""

from typing import Final, NamedTuple

FIXED_BYTES: Final = 16
"""The length of the *fixed part* of a nonce: all that comes before the pid space."""

_MARK: Final = b"dth"

# The fields, as in the table above.
_SECRET_FIELD: Final = slice(0, 8)
_MARK_FIELD: Final = slice(8, 11)
_BEGAN_FIELD: Final = slice(11, 14)
_PROGRAM_FIELD: Final = slice(14, FIXED_BYTES)
_PROCESS_FIELD: Final = slice(FIXED_BYTES, None)

_BEGAN_MODULUS: Final = 2**24

_STACK_ALIGNMENT: Final = 8
"""A stack's address is a multiple of this, so its lowest bits identify nothing."""

_PID_DIGITS_MAX: Final = 9
"""Ensures that a pid from the network fits into a C int."""

_PRESENCE_BYTES_MAX: Final = 100
"""How much of a nonce `presence_of` uses, so that its hexadecimal form fits into a file name."""

_TOGETHER_TICKS: Final = 2
"""Processes that start within so many hundredths of a second were started together, as the workers of a pool are."""

_EARLIER_TICKS_MAX: Final = 3600 * 100
"""Start times wrap around after 46 hours, so one counts as earlier than another only if it is within an hour of it."""


class SessionOwner(NamedTuple):
    """The process and the program that own a session. Both values are opaque, and are only compared."""

    process: bytes
    program: bytes


def marked(random: bytes, began: int, stack: int) -> bytes:
    """Returns the fixed part of a nonce, from random bytes, a start time in ticks, and the stack's address."""
    program = stack // _STACK_ALIGNMENT
    return random[_SECRET_FIELD] + _MARK + _low_bytes(began, _BEGAN_FIELD) + _low_bytes(program, _PROGRAM_FIELD)


def _low_bytes(number: int, field: slice) -> bytes:
    """As many of the number's lowest bytes as the field holds."""
    size: int = field.stop - field.start
    modulus = 1 << (8 * size)
    return (number % modulus).to_bytes(size)


def make_nonce(fixed: bytes, pid_space: bytes, pid: int) -> bytes:
    """Appends a pid space and a pid to the fixed part, unless the pid space is unknown (empty)."""
    assert len(fixed) == FIXED_BYTES
    if not pid_space:
        return fixed
    return b"%s%s/%d" % (fixed, pid_space, pid)


def process_in(nonce: bytes, pid_space: bytes) -> int:
    """Returns the pid of the session's process; 0 if it is in another pid space, or the nonce does not say."""
    space, _, pid = nonce[_PROCESS_FIELD].rpartition(b"/")
    if not pid_space or space != pid_space:
        return 0
    if not pid.isdigit() or len(pid) > _PID_DIGITS_MAX:
        return 0
    return int(pid)


def pid_space_in(nonce: bytes) -> bytes:
    """Returns the pid space of the session's process."""
    space, _, _ = nonce[_PROCESS_FIELD].rpartition(b"/")
    return space


def _is_marked(nonce: bytes) -> bool:
    return nonce[_MARK_FIELD] == _MARK


def is_no_younger(nonce: bytes, other: bytes) -> bool:
    """Returns whether the process of `nonce` is known to have started before that of `other`, or together with it.

    A replica warns a process that finds an Event set by a process which has exited. It uses this function to spare one
    that may expect that, such as a parent that waits for its child.
    """
    if not _is_marked(nonce) or not _is_marked(other):
        return False
    if pid_space_in(nonce) != pid_space_in(other):  # their start times may be from different clocks
        return False
    began = int.from_bytes(nonce[_BEGAN_FIELD])
    latest = int.from_bytes(other[_BEGAN_FIELD]) + _TOGETHER_TICKS
    earlier_by = (latest - began) % _BEGAN_MODULUS  # a start after `latest` wraps around to a large number
    return earlier_by < _EARLIER_TICKS_MAX


def program_in(nonce: bytes) -> SessionOwner | None:
    """Returns the process and the program that own the session; None if the nonce does not say.

    If two sessions have the same process but different programs, that process has called `exec` between them.
    """
    process = nonce[_PROCESS_FIELD]
    if not process or not _is_marked(nonce):
        return None
    # Pids are reused, so the start time is part of the identity.
    return SessionOwner(process=nonce[_BEGAN_FIELD] + process, program=nonce[_PROGRAM_FIELD])


def presence_of(nonce: bytes) -> str:
    """Returns the name of the lock file that shows the embedded group that the session's program is running."""
    public = nonce[_SECRET_FIELD.stop :]
    return public[:_PRESENCE_BYTES_MAX].hex()
