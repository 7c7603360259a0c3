# SPDX-License-Identifier: Apache-2.0
"""The `with` statement of locks and semaphores, and how it handles interrupts and errors.

An interrupt between a grant and the caller's next line releases the grant, and still reaches the caller. An error of
the release never hides an error of the body.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from dthreading._client.process.logger import logger

if TYPE_CHECKING:
    from collections.abc import Callable
    from types import TracebackType

__all__ = ["INTERRUPTS_MAX", "WithBlock"]


INTERRUPTS_MAX: Final = 1000
"""How often a clean-up is retried. Nobody presses Ctrl-C that often in one lease; such interrupts will not stop."""


class WithBlock:
    """A context manager: acquired on entry, released on exit."""

    __slots__ = ()

    def acquire(self) -> bool:
        """Acquire it. Returns whether that succeeded."""
        raise NotImplementedError

    def release(self) -> None:
        """Release it."""
        raise NotImplementedError

    def _for_log(self) -> object:
        """Identifies it in a log line, without a call to the group."""
        raise NotImplementedError

    def _before_exit(self) -> object:
        """Raises if the end of `with` must not release. Otherwise returns the state for `_exit_interrupted`."""

    def _exit_interrupted(self, before: Any) -> None:
        """Completes an interrupted `__exit__`. `before` is None if `_before_exit` had not returned yet."""

    def _release_quietly(self, release: Callable[[], object] | None = None) -> None:
        """Releases after an interrupt. Errors are only logged, since the interrupt must reach the caller."""
        try:
            (self.release if release is None else release)()
        except Exception:
            logger.warning("%r could not be given back after an interrupt", self._for_log(), exc_info=True)

    def __enter__(self) -> bool:
        entered = False
        try:
            entered = self.acquire()
            # The return is inside the `try`, so that an interrupt here does not leave the lock held. It returns a
            # variable, since the compiler leaves the `try` before it loads a constant.
            return entered  # noqa: RET504
        except BaseException:
            if entered:
                self._release_quietly()
            raise

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        before = None
        try:
            # Needs no deeper stack than `__enter__`: a RecursionError in the release would leave the lock held.
            before = self._before_exit()
            self.release()
        except Exception:
            if kind is None:
                raise
            logger.warning("%r was not released properly after an error in its body", self._for_log(), exc_info=True)
        except BaseException:
            self._exit_interrupted(before)
            raise
