# SPDX-License-Identifier: Apache-2.0
"""`async with` on a context manager for threads raises an error that says what to import."""

from typing import TYPE_CHECKING

__all__ = ["ThreadsOnly"]


class _NotAsynchronous(TypeError, AttributeError):
    """A TypeError, as `async with` usually raises, and also an AttributeError, so that `hasattr` stays false."""


class _AsyncRefusal:
    """The descriptor that replaces `__aexit__`, which `async with` looks up first, and raises at that point.

    `__aenter__` is left undefined, since a class with both would count as an `AbstractAsyncContextManager`.
    """

    def __get__(self, instance: object, owner: type[ThreadsOnly]) -> object:
        # A user's subclass may inherit the real method from a later base class.
        subject = owner if instance is None else instance
        inherited = getattr(super(ThreadsOnly, subject), "__aexit__", None)
        if inherited:
            return inherited
        raise _NotAsynchronous(
            "this object is for threads, and does not support `async with`: in a coroutine, use the classes of"
            " `import dthreading.asyncio as asyncio`"
        )


class ThreadsOnly:
    """A base class of the context managers for threads."""

    __slots__ = ()


if not TYPE_CHECKING:  # type checkers should go on rejecting `async with`
    ThreadsOnly.__aexit__ = _AsyncRefusal()
