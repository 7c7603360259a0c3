# SPDX-License-Identifier: Apache-2.0
"""Warns of variables that do not do what they seem to. With a misspelt one, each host would silently use its own
group.
"""

from __future__ import annotations

import os
from collections.abc import Collection
from typing import Final

from dthreading._system.modules.lazy_import import loading
from dthreading._system.spellings import unquoted

__all__ = ["warn_of_mistakes"]

PREFIX: Final = "DTHREADING_"
NAMESPACE_VARIABLE: Final = "DTHREADING_NAMESPACE"

SET_FOR_CHILDREN: Final = frozenset({"DTHREADING_FENCE", "DTHREADING_TEST_RUN"})
"""Variables that dthreading sets itself, and that are no settings."""

_warned: Final[set[str]] = set()


def warn_of_mistakes(known: Collection[str]) -> None:
    """Logs one warning for each of our variables that is not in `known`, and for a namespace in quotes."""
    for name in list(os.environ):
        is_unknown = name.upper().startswith(PREFIX) and name not in known and name not in SET_FOR_CHILDREN
        if is_unknown and name not in _warned and not _is_from_kubernetes(name):
            with loading():
                import difflib  # noqa: PLC0415 - needed only for this warning

            suffixes = [variable.removeprefix(PREFIX) for variable in known]
            (nearest,) = difflib.get_close_matches(name.upper().removeprefix(PREFIX), suffixes, n=1, cutoff=0)
            _warn(name, f"the variable {name} is unknown and has no effect; the nearest known one is {PREFIX}{nearest}")
    namespace = os.environ.get(NAMESPACE_VARIABLE, "")
    if namespace != unquoted(namespace) and NAMESPACE_VARIABLE not in _warned:
        # They cannot be dropped: running programs and stored objects may have that very namespace.
        text = f"{NAMESPACE_VARIABLE} is {namespace!r}, which is another namespace than {unquoted(namespace)!r}"
        _warn(NAMESPACE_VARIABLE, text)


def _is_from_kubernetes(name: str) -> bool:
    """Whether Kubernetes has set it, as it does in each pod for a service called `dthreading` or `dthreading-x`."""
    return "KUBERNETES_SERVICE_HOST" in os.environ and (name.endswith("_SERVICE_HOST") or "_PORT" in name)


def _warn(variable: str, text: str) -> None:
    _warned.add(variable)
    with loading():
        import logging  # noqa: PLC0415 - as `difflib`

    logging.getLogger("dthreading").warning("%s", text)
