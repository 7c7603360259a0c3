# SPDX-License-Identifier: Apache-2.0
"""The nonce by which a session is known before it has an id: random bytes, followed by the identity of its process.

A *pid space* is where process ids mean the same: one boot of one machine, and one pid namespace on it. A replica in the
same pid space as a session's process can see that process die. Version 0.1.0 treats the whole nonce as opaque, and its
clients send only random bytes.

    bytes   content
    0-7     random, and secret: whoever knows the whole nonce can resume the session
    8-10    the *mark* "dth", which shows that the next two fields are not random
    11-13   the start time of the process in *ticks* (hundredths of a second), modulo 2**24
    14-15   a part of the stack's address, which changes with each `exec` and so identifies the *program*
    16-     "PID_SPACE/PID", if the pid space is known

Bytes 8 to 15 are random in version 0.1.0. Their fields could not be appended, because some released replicas read
everything after the first 16 bytes as pid space and pid.
"""

from typing import Final, NamedTuple

__all__ = [
    "RANDOM_BYTES",
    "is_marked",
    "is_no_younger",
    "marked",
    "nonce",
    "pid_space_in",
    "presence_of",
    "process_in",
    "program_in",
]

RANDOM_BYTES: Final = 16
"""The length of the fixed part of a nonce, which is all random until `marked` fills in its fields."""

_MARK: Final = b"dth"

# The fields of the first 16 bytes.
_SECRET: Final = slice(0, 8)
_MARKED: Final = slice(8, 11)
_BEGAN: Final = slice(11, 14)
_PROGRAM: Final = slice(14, 16)

_BEGAN_MODULUS: Final = 2**24
_PROGRAM_MODULUS: Final = 2**16

_PID_DIGITS_MAX: Final = 9
"""Ensures that a pid from the network fits into a C int."""

_PRESENCE_BYTES_MAX: Final = 100
"""How much of a nonce `presence_of` uses, so that its hexadecimal form fits into a file name."""

_TOGETHER_TICKS: Final = 2
"""Processes that start within so many hundredths of a second were started together, as the workers of a pool are."""

_EARLIER_TICKS_MAX: Final = 3600 * 100
"""Start times wrap around after 46 hours, so one counts as earlier than another only if it is within an hour of it."""


class SessionOwner(NamedTuple):
    """The process and program that own a session. Both are opaque, and only compared."""

    process: bytes
    program: bytes


def nonce(fresh: bytes, pid_space: bytes, process: int) -> bytes:
    """Appends a pid space and the pid `process` to the fixed part `fresh`, unless the pid space is unknown (empty)."""
    assert len(fresh) == RANDOM_BYTES
    if not pid_space:
        return fresh
    return b"%s%s/%d" % (fresh, pid_space, process)


def process_in(nonce: bytes, pid_space: bytes) -> int:
    """The pid of the session's process; 0 if it is in another pid space, or the nonce does not say."""
    space, _, pid = nonce[RANDOM_BYTES:].rpartition(b"/")
    if not pid_space or space != pid_space:
        return 0
    if not pid.isdigit() or len(pid) > _PID_DIGITS_MAX:
        return 0
    return int(pid)


def pid_space_in(nonce: bytes) -> bytes:
    """The pid space of the session's process."""
    space, _, _ = nonce[RANDOM_BYTES:].rpartition(b"/")
    return space


def marked(fresh: bytes, began: int, stack: int) -> bytes:
    """Returns the fixed part of a nonce, from random bytes, a start time, and a stack address (a multiple of 8)."""
    start = (began % _BEGAN_MODULUS).to_bytes(3)
    program = (stack // 8 % _PROGRAM_MODULUS).to_bytes(2)
    return fresh[_SECRET] + _MARK + start + program


def is_marked(nonce: bytes) -> bool:
    """Whether the nonce has the mark, which clients send from version 0.2.0 on."""
    return nonce[_MARKED] == _MARK


def is_no_younger(nonce: bytes, other: bytes) -> bool:
    """Whether the process of `nonce` is known to have started before that of `other`, or together with it."""
    if not is_marked(nonce) or not is_marked(other) or pid_space_in(nonce) != pid_space_in(other):
        return False
    lead_ticks = int.from_bytes(other[_BEGAN]) - int.from_bytes(nonce[_BEGAN])
    return (lead_ticks + _TOGETHER_TICKS) % _BEGAN_MODULUS < _EARLIER_TICKS_MAX


def program_in(nonce: bytes) -> SessionOwner | None:
    """The owner of the session; None if the nonce does not say."""
    process = nonce[RANDOM_BYTES:]
    if not process or not is_marked(nonce):
        return None
    return SessionOwner(nonce[_BEGAN] + process, nonce[_PROGRAM])


def presence_of(nonce: bytes) -> str:
    """The name of the lock file that shows the embedded group that the session's program is running."""
    public = nonce[_SECRET.stop :]
    return public[:_PRESENCE_BYTES_MAX].hex()
