# SPDX-License-Identifier: Apache-2.0
"""Tells a bug in loading, applying or writing the state from other errors, and describes where it occurred.

A *fault* is an object, a record or an entry at which such a bug raises. Every replica has the same state and the same
code, so the fault comes again on each of them, and recovery has to leave it out. Nothing is left out for an error that
another host, a repaired installation or a newer release would not have.

This is for bugs that `quarantine.py` does not confine to one object. The attribute `Replicated.fault` belongs to that
mechanism: it is the refusal of a broken or deleted object, and not a `Fault`.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple, Never

from replicas.objects.base import Replicated

ERROR_CHARACTERS_MAX: Final = 200
"""How much of an error is quoted, since its text may hold a whole value."""


class NewerFormat(RuntimeError):
    """The state is intact, but only a newer release can load it or go on with it."""


class UnusableState(Exception):
    """A bug keeps the state from being loaded, continued or written. The text says what has failed, without a cure."""


def is_bug(error: BaseException) -> bool:
    """Whether an error of loading, applying or writing the state is due to that state and to our code alone."""
    of_host = MemoryError | OSError
    of_installation = ImportError | SyntaxError | SystemError
    return isinstance(error, Exception) and not isinstance(error, of_host | of_installation | NewerFormat)


@contextmanager
def ignoring_bugs() -> Iterator[None]:
    """Ends its block at a bug, and lets other errors pass. It is for reports, and for objects in quarantine."""
    try:
        yield
    except Exception as error:
        if not is_bug(error):
            raise


def raising_when_read(error: Exception) -> Iterator[Never]:
    """Returns an iterator that raises `error`. This passes an error from the opener of a stream to its reader."""
    yield from ()  # makes this a generator, whose body runs only at the first `next`
    raise error


def describe_error(error: BaseException) -> str:
    """Returns the error's class and arguments, on one short line."""
    return " ".join(repr(error)[:ERROR_CHARACTERS_MAX].splitlines())


@contextmanager
def as_unusable_state(failure: str, *, unless: tuple[type[Exception], ...] = ()) -> Iterator[None]:
    """Raises `UnusableState` for a bug in the block.

    Args:
        failure: the consequence of a bug, such as "its snapshot cannot be loaded".
        unless: further errors that are no bugs, such as those of the storage that the block reads.

    """
    try:
        yield
    except Exception as error:
        if not is_bug(error) or isinstance(error, (UnusableState, *unless)):
            raise
        raise UnusableState(f"{failure} ({describe_error(error)})") from error


class ObjectIdentity(NamedTuple):
    """The namespace, name and kind by which an operator knows an object."""

    namespace: str
    name: str
    kind: str

    @classmethod
    def of(cls, obj: Replicated) -> ObjectIdentity:
        """Returns the identity that `obj` has now."""
        return cls(obj.namespace, obj.name, obj.kind)

    def __str__(self) -> str:
        return f"{self.kind} {self.name!r} in namespace {self.namespace!r}"


class Fault(NamedTuple):
    """The object, record or entry at which a bug has raised, and the error."""

    subject: ObjectIdentity | str
    """An object, or the description of a record or an entry."""
    error: str
    """See `describe_error`. The exception is not kept, since its frames would keep a whole state alive."""

    def __str__(self) -> str:
        return f"{self.subject} ({self.error})"


class UnwritableObject(UnusableState):
    """A bug keeps one object from being written to a snapshot. The state itself is unharmed."""

    def __init__(self, fault: Fault) -> None:
        super().__init__(f"a snapshot of it cannot be written, because of {fault}")
        self.fault = fault


type Faults = dict[int | str, Fault]
"""The faults of one snapshot. An object's key is its number, and that of anything else is its subject."""
