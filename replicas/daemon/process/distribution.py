# SPDX-License-Identifier: Apache-2.0
"""Finds the installed version of dthreading, and checks that the package `replicas` belongs to it."""

from typing import Final
lazy from importlib import metadata

import replicas

UNKNOWN: Final = "unknown"


def version() -> str:
    """The version of the installed distribution, or "unknown" in a bare source tree."""
    try:
        return metadata.version("dthreading")
    except metadata.PackageNotFoundError:
        return UNKNOWN


def foreign_package() -> str | None:
    """Returns an error message if another distribution has overwritten `replicas`, as pip permits; else None."""
    actual = getattr(replicas, "__version__", None)  # a foreign package may have none
    expected = version()
    if actual == expected:
        return None
    if actual is not None and expected == UNKNOWN:  # a bare source tree has no installed version to compare with
        return None
    return (
        f"the package `replicas` found at {replicas.__file__} is version {actual}, and the installed dthreading is"
        f" {expected}: another distribution has overwritten its files; uninstall that one and reinstall dthreading"
    )
