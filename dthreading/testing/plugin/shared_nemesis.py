# SPDX-License-Identifier: Apache-2.0
"""The nemesis of a test that all workers run (`--dist=each`). It lives in the starting process."""

import contextlib
import threading
from collections.abc import Iterator, Sequence
from typing import Any, Final

from dthreading.testing.groups import Group
from dthreading.testing.nemesis import Nemesis, unused_kinds

__all__ = ["SharedNemesis"]

LIMIT_S: Final = 100.0
"""How long a worker that keeps fixtures for its next test waits for the end. The others may be waiting for those."""


class SharedNemesis:
    """Strikes the group for as long as any worker is in the body of one attempt at a test."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._changed = threading.Condition()
        self._worker_count = 0
        self._running = contextlib.ExitStack()
        self._nemeses: list[Nemesis] = []
        """Usually one. A worker that comes after all others have left gets another."""
        self._error: Exception | None = None
        """What a nemesis has raised when it began or ended."""

    @contextlib.contextmanager
    def joined(self, kinds: Sequence[str], how: dict[str, Any]) -> Iterator[Nemesis]:
        """Keeps the faults going in the body. The arguments are those of `Nemesis`."""
        with self._changed:
            if self._worker_count == 0 and self._error is None:
                with self._keeping_error():
                    self._nemeses.append(self._running.enter_context(Nemesis(self._group, *kinds, **how)))
            if self._error is not None:
                raise self._error
            self._worker_count += 1
        try:
            yield self._nemeses[-1]
        finally:
            with self._changed, self._keeping_error():
                self._worker_count -= 1
                if self._worker_count == 0:
                    self._changed.notify_all()  # before `close`, which may raise
                    self._running.close()

    def wait_until_idle(self, *, is_limited: bool) -> None:
        """Waits until no worker is in the body and the last fault is undone, or if `is_limited` for `LIMIT_S`."""
        with self._changed:
            self._changed.wait_for(lambda: self._worker_count == 0, LIMIT_S if is_limited else None)

    def check(self) -> list[str]:
        """Raises the error of the nemesis, if it has had one so far. Otherwise returns its unused kinds."""
        with self._changed:
            for error in (self._error, *(nemesis._error for nemesis in self._nemeses)):  # noqa: SLF001 - not for users
                if error is not None:
                    raise error
            return unused_kinds(self._nemeses)

    @contextlib.contextmanager
    def _keeping_error(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:  # noqa: BLE001 - raised in every worker
            self._error = error
