# SPDX-License-Identifier: Apache-2.0
"""Tells whether another release was installed over the files of this process, which must then be restarted.

People install first and restart later. Until then, a module that is imported late, and each new child process, is of
the other release. That often works, so nothing is refused beforehand: only a failure is explained.

A process of an earlier release may load this file, so it uses nothing else of ours but `VERSION`.
"""

from dthreading import _system

__all__ = ["restart_advice"]


def restart_advice() -> str:
    """Returns the advice to restart if our files are gone or of another release, and otherwise an empty string."""
    from importlib.machinery import SourceFileLoader  # noqa: PLC0415 - keeps `import dthreading` light

    loader = getattr(_system.__spec__, "loader", None)
    if not isinstance(loader, SourceFileLoader):  # a zipapp, or a frozen program
        return ""
    try:
        source = loader.get_data(loader.path)
    except FileNotFoundError:
        return f"dthreading {_system.VERSION} was removed or replaced while it was running: restart this process"
    except OSError:  # no descriptor is free, for example
        return ""
    if f'VERSION = "{_system.VERSION}"'.encode() in source:
        return ""
    return f"another release of dthreading was installed while {_system.VERSION} was running: restart this process"
