# SPDX-License-Identifier: Apache-2.0
"""Checks what programs read against what they wrote. Each write has a *token*, from which its values are derived."""

import random
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import count
from queue import Full
from typing import Final

from dthreading.errors import Conflict, GroupUnreachable, LimitExceeded

__all__ = ["INITIAL", "Writes", "is_small", "token_of", "value_of"]

INITIAL: Final = 0
"""The token of an object's initial content."""

_TOKEN_BYTES: Final = 2
_PADDING_BYTES: Final = (4, 40, 61, 88)
"""By the token's remainder. The first is below every threshold that a seed draws."""


def value_of(token: int) -> bytes:
    """Return a value of which each part depends on the token."""
    return token.to_bytes(_TOKEN_BYTES) + random.Random(token).randbytes(_PADDING_BYTES[token % len(_PADDING_BYTES)])


def token_of(value: bytes) -> int:
    """Return the token of a value, and check that the value is whole."""
    token = int.from_bytes(value[:_TOKEN_BYTES])
    assert value == value_of(token), f"a damaged value: {value!r}"
    return token


def is_small(token: int) -> bool:
    """Return whether the token's value is never sent in parts."""
    return token % len(_PADDING_BYTES) == 0


class Writes:
    """The writes of one program, with the moments at which each began and was acknowledged."""

    def __init__(self) -> None:
        self._tokens = count(INITIAL + 1)
        self._moments = count()
        self.began = {INITIAL: self.now()}
        self.acknowledged = {INITIAL: self.now()}
        self._refused: set[int] = set()
        self._seen: set[int] = set()

    def now(self) -> int:
        """Return a moment that is later than all earlier ones."""
        return next(self._moments)

    def begin(self, *, small: bool = False) -> int:
        """Return the token of a new write."""
        token = next(filter(is_small, self._tokens) if small else self._tokens)
        self.began[token] = self.now()
        return token

    def acknowledge(self, tokens: Iterable[int]) -> None:
        """Record that these writes have happened."""
        self.acknowledged.update(dict.fromkeys(tokens, self.now()))

    def refuse(self, tokens: Iterable[int]) -> None:
        """Record that their writer was told that these writes have not happened."""
        self._refused.update(tokens)
        self._check_refusals()

    @contextmanager
    def writing(self) -> Iterator[int]:
        """Give the token for a write, and record its outcome. A refusal is suppressed."""
        token = self.begin()
        try:
            yield token
        except GroupUnreachable, LimitExceeded, Full, Conflict:
            self.refuse([token])
        else:
            self.acknowledge([token])

    def saw(self, value: bytes) -> int:
        """Check a value that was read, and return its token."""
        token = token_of(value)
        self._seen.add(token)
        self._check_refusals()
        return token

    def check_current(self, token: int, since: int) -> None:
        """Check that no other write had replaced this one when a read began at the moment `since`."""
        if token in self.acknowledged:
            ended = self.acknowledged[token]
            later = [other for other, end in self.acknowledged.items() if self.began[other] > ended and end < since]
            assert not later, f"{token} is read after {later} had replaced it"

    def has_rival(self, token: int) -> bool:
        """Return whether another write may have happened after this one."""
        others = self.began.keys() - {token}
        return any(other not in self.acknowledged or self.acknowledged[other] > self.began[token] for other in others)

    def _check_refusals(self) -> None:
        both = self._seen & self._refused
        assert not both, f"{both} are seen, and their writers were told that nothing happened"
