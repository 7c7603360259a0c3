# SPDX-License-Identifier: Apache-2.0
"""What a session calls itself before it has an id: random bytes, and behind them whose it is.

A *home* is what all processes have in common whose numbers mean the same: one machine, since it was booted, and one
space of numbers on it (containers have their own). A replica that has the same home as a session's process can see when
that one dies. To replicas of version 0.1.0 it is one random text as ever, and their clients say no more than that.

Some replicas take all behind the first 16 bytes for home and number. So what else is said stands in the second half of
those: a mark, when the process began, and which of the programs that it has executed this is.
"""

from typing import Final, NamedTuple

__all__ = ["RANDOM_BYTES", "home_in", "is_marked", "marked", "nonce", "presence_of", "process_in", "program_in"]

RANDOM_BYTES: Final = 16

_MARK: Final = b"dth"
_SECRET, _MARKED, _BEGAN, _PROGRAM = slice(8), slice(8, 11), slice(11, 14), slice(14, 16)


class SessionOwner(NamedTuple):
    """Whose a session is. Both can be compared, and say nothing else."""

    process: bytes
    program: bytes


def nonce(fresh: bytes, home: bytes, process: int) -> bytes:
    """That of a session of this process; `home` is empty where the system does not tell."""
    assert len(fresh) == RANDOM_BYTES
    return b"%s%s/%d" % (fresh, home, process) if home else fresh


def process_in(nonce: bytes, home: bytes) -> int:
    """The number of the session's process; 0 where that has another home, or does not say."""
    at, slash, process = nonce[RANDOM_BYTES:].rpartition(b"/")
    return int(process) if home and at == home and slash and process.isdigit() and len(process) < 10 else 0


def home_in(nonce: bytes) -> bytes:
    """That of the session's process."""
    return nonce[RANDOM_BYTES:].rpartition(b"/")[0]


def marked(fresh: bytes, began: int, stack: int) -> bytes:
    """`fresh` for a process that began then, and whose present program has its stack there (a multiple of 8)."""
    return fresh[_SECRET] + _MARK + (began % 2**24).to_bytes(3) + (stack // 8 % 2**16).to_bytes(2)


def is_marked(nonce: bytes) -> bool:
    """Whether its client is of version 0.2.0 or later."""
    return nonce[_MARKED] == _MARK


def program_in(nonce: bytes) -> SessionOwner | None:
    """None where it does not say."""
    process = nonce[RANDOM_BYTES:]
    return SessionOwner(nonce[_BEGAN] + process, nonce[_PROGRAM]) if process and is_marked(nonce) else None


def presence_of(nonce: bytes) -> str:
    """The name of the file by which the session's program shows the embedded group that it runs."""
    return nonce[_SECRET.stop :][:100].hex()
