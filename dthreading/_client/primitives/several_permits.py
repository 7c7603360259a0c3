# SPDX-License-Identifier: Apache-2.0
"""Several permits of a semaphore as one lock, which `within(n=...)` acquires and releases."""

from typing import Any
lazy from collections.abc import Callable

from dthreading._client.primitives.with_statement import Releasable
from dthreading._system.modules.lazy_import import loading

__all__ = ["SeveralPermits", "check_release_takes_count"]


def check_release_takes_count(release: Callable[..., object]) -> None:
    """Raises TypeError for a subclass's `release` without `n`, with which a block would keep its permits for ever."""
    if str(getattr(release, "__module__", "")).startswith("dthreading."):
        return
    with loading():
        import inspect  # noqa: PLC0415 - it is slow to import, and only subclasses need it
        from annotationlib import Format  # noqa: PLC0415

    try:
        inspect.signature(release, annotation_format=Format.STRING).bind(2)
    except TypeError:
        name = getattr(release, "__qualname__", "release")
        raise TypeError(f"{name} needs a parameter n, to release several permits") from None


class SeveralPermits(Releasable):
    """`n` permits of a semaphore for threads."""

    def __init__(self, semaphore: Any, n: int) -> None:
        check_release_takes_count(semaphore.release)
        self._semaphore = semaphore
        self._n = n

    def acquire(self, blocking: bool = True, timeout: float | None = None) -> bool:
        """Acquires all of them, or none."""
        is_acquired: bool = self._semaphore.acquire(blocking, timeout, n=self._n)
        return is_acquired

    def release(self) -> None:
        self._semaphore.release(self._n)

    @property
    def label(self) -> str:
        return f"{self._semaphore._dthreading_impl.label} (n={self._n})"

    def before_exit(self) -> object:
        return self._semaphore._dthreading_impl.before_exit()

    def exit_interrupted(self, before: object, release: Callable[[], object]) -> None:
        self._semaphore._dthreading_impl.exit_interrupted(before, release)
