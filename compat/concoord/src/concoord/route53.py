# SPDX-License-Identifier: Apache-2.0
"""The credentials that `concoord route53id` and `route53key` keep for replicas with `-r`."""

import os
from pathlib import Path
from typing import Final

VARIABLES: Final = {"route53id": "AWS_ACCESS_KEY_ID", "route53key": "AWS_SECRET_ACCESS_KEY"}
"""The variable that each command sets. Each is stored in a file of that name."""


def user_folder(variable: str, default: str) -> Path:
    """Returns our folder within one of the user's XDG folders."""
    return Path(os.environ.get(variable) or Path.home() / default) / "concoord"


def keep(variable: str, value: str) -> Path:
    """Stores a value in a file that only this user can read."""
    folder = user_folder("XDG_CONFIG_HOME", ".config")
    folder.mkdir(0o700, parents=True, exist_ok=True)
    path = folder / variable
    path.touch(0o600)
    path.write_text(value, encoding="utf-8")
    return path


def variables() -> dict[str, str]:
    """Returns the stored variables. Without them, credentials are found in the usual AWS way."""
    paths = (user_folder("XDG_CONFIG_HOME", ".config") / variable for variable in VARIABLES.values())
    return {path.name: path.read_text(encoding="utf-8") for path in paths if path.exists()}
