# SPDX-License-Identifier: Apache-2.0
"""Logs a replica's warnings about the objects that this process uses."""

from typing import Final

from dthreading._client.process.logger import logger

__all__ = ["report"]

NOTICES_MAX: Final = 20
"""The most warnings that one process logs. A program with a lock for each customer could get a warning for each."""

_logged: Final[set[str]] = set()


def report(text: str) -> None:
    """Logs the warning only once, although the replica repeats it whenever the object is attached again."""
    if text not in _logged and len(_logged) < NOTICES_MAX:
        _logged.add(text)
        logger.warning("%s", text)
