# SPDX-License-Identifier: Apache-2.0
"""The nonce by which a session is known before it has an id: random bytes, followed by the identity of its process.

A *pid space* is where process ids mean the same: one boot of one machine, and one pid namespace on it. A replica in the
same pid space as a session's process can see that process die. Version 0.1.0 treats the whole nonce as opaque, and its
clients send only random bytes.

Some released replicas read everything after the first 16 bytes as pid space and pid. So further facts stand in the
second half of those 16: a mark, the start time of the process, and a value that changes with each `exec`.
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

_MARK: Final = b"dth"
_SECRET, _MARKED, _BEGAN, _PROGRAM = slice(8), slice(8, 11), slice(11, 14), slice(14, 16)

_TOGETHER_TICKS: Final = 2
"""Processes that start within so many hundredths of a second were started together, as the workers of a pool are."""

_EARLIER_TICKS_MAX: Final = 3600 * 100
"""Start times repeat after 46 hours, so only those within an hour before another are taken for earlier."""


class SessionOwner(NamedTuple):
    """The process and program that own a session. Both are opaque, and only compared."""

    process: bytes
    program: bytes


def nonce(fresh: bytes, pid_space: bytes, process: int) -> bytes:
    """The nonce for a session of that process; `pid_space` is empty where the system does not tell."""
    assert len(fresh) == RANDOM_BYTES
    return b"%s%s/%d" % (fresh, pid_space, process) if pid_space else fresh


def process_in(nonce: bytes, pid_space: bytes) -> int:
    """The pid of the session's process; 0 if it is in another pid space, or the nonce does not say."""
    at, slash, process = nonce[RANDOM_BYTES:].rpartition(b"/")
    return int(process) if pid_space and at == pid_space and slash and process.isdigit() and len(process) < 10 else 0


def pid_space_in(nonce: bytes) -> bytes:
    """The pid space of the session's process."""
    return nonce[RANDOM_BYTES:].rpartition(b"/")[0]


def marked(fresh: bytes, began: int, stack: int) -> bytes:
    """`fresh` with the mark, the process's start time, and the address of its stack (a multiple of 8)."""
    return fresh[_SECRET] + _MARK + (began % 2**24).to_bytes(3) + (stack // 8 % 2**16).to_bytes(2)


def is_marked(nonce: bytes) -> bool:
    """Whether its client is of version 0.2.0 or later."""
    return nonce[_MARKED] == _MARK


def is_no_younger(nonce: bytes, other: bytes) -> bool:
    """Whether the process of `nonce` is known to have started before that of `other`, or together with it."""
    if not is_marked(nonce) or not is_marked(other) or pid_space_in(nonce) != pid_space_in(other):
        return False
    earlier = int.from_bytes(other[_BEGAN]) - int.from_bytes(nonce[_BEGAN])
    return (earlier + _TOGETHER_TICKS) % 2**24 < _EARLIER_TICKS_MAX


def program_in(nonce: bytes) -> SessionOwner | None:
    """The owner of the session; None if the nonce does not say."""
    process = nonce[RANDOM_BYTES:]
    return SessionOwner(nonce[_BEGAN] + process, nonce[_PROGRAM]) if process and is_marked(nonce) else None


def presence_of(nonce: bytes) -> str:
    """The name of the lock file that shows the embedded group that the session's program is running."""
    return nonce[_SECRET.stop :][:100].hex()
