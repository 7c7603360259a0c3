# SPDX-License-Identifier: Apache-2.0
"""What children of `multiprocessing` are told before they are given their work: the settings, and whose program it is.

A forked child has both, and a spawned one the environment of its parent. One that comes from a fork server has the
environment which that was started with: perhaps before `configure()` was called, perhaps by somebody else.
"""

from __future__ import annotations

import os
import sys
from typing import Any, Final

from dthreading import projects

__all__ = ["tell"]

PREFIX: Final = "DTHREADING_"
"""How all our variables begin."""


class _Inheritance:
    """Stands in what every process of `multiprocessing` hands down to its children, and is unpacked there before their
    arguments are.
    """

    def __reduce__(self) -> tuple[Any, ...]:
        settings = {name: value for name, value in os.environ.items() if name.startswith(PREFIX)}
        return _unpack, (projects.program(), settings)


def _unpack(program: str, settings: dict[str, str]) -> _Inheritance:
    for name in [name for name in os.environ if name.startswith(PREFIX) and name not in settings]:
        del os.environ[name]
    os.environ.update(settings)
    projects.inherit(program)
    return _Inheritance()


def tell() -> None:
    """The children of this process are told from now on, if it may have any."""
    process = sys.modules.get("multiprocessing.process")
    if process is not None:
        process.current_process()._config.setdefault("dthreading", _Inheritance())  # noqa: SLF001 - there is no other way
