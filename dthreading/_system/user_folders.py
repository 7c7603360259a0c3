# SPDX-License-Identifier: Apache-2.0
"""Where a user's settings and data are, by the XDG Base Directory Specification. All systems follow it here."""

# ruff: noqa: PTH111, PTH117, PTH118 - pathlib takes longer than all that is imported here

import os
from collections.abc import Callable, Mapping
from typing import Final

__all__ = ["home_folder", "user_folder"]

_DEFAULTS: Final = {"XDG_CONFIG_HOME": (".config",), "XDG_STATE_HOME": (".local", "state")}
"""The default of each variable, below the home."""


def home_folder() -> str:
    """The user's home directory.

    Raises:
        RuntimeError: there is none, as for a container's uid that is not in /etc/passwd.

    """
    home = os.path.expanduser("~")
    if home.startswith("~"):
        raise RuntimeError("this user has no home")
    return home


def user_folder(variable: str, environment: Mapping[str, str], home: Callable[[], str] = home_folder) -> str:
    """Our folder in the one that the variable names, or else in its default. Only then is `home` called."""
    base = environment.get(variable, "")
    if not os.path.isabs(base):  # the specification treats a relative path as unset
        base = os.path.join(home(), *_DEFAULTS[variable])
    return os.path.join(base, "dthreading")
