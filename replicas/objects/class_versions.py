# SPDX-License-Identifier: Apache-2.0
"""Refuses the programs whose copy of a user's class differs from the group's."""

from __future__ import annotations

from dthreading.wire.versions import REVISED_SINCE
from replicas.objects.base import Refused
from replicas.objects.class_catalogue import Definition, other_constants

__all__ = ["check_class", "refusal_after"]


def check_class(definition: Definition, version: int, digest: str) -> None:
    """Raises Refused unless a client's class has the version and the code of the group's `definition`."""
    name = definition.name
    if definition.version > version:
        raise _outdated(name, definition.version, version)
    if definition.version < version:
        older = definition.version
        raise Refused("class_mismatch", f"the group has version {older} of {name}, and this program {version}")
    if definition.digest not in {digest, ""}:  # a ready-made class has no digest
        raise Refused(
            "class_mismatch",
            f"the group has another text of version {version} of {name}, so give this one a higher version",
        )


def refusal_after(old: Definition, new: Definition, machine_version: int) -> Refused | None:
    """The error for the programs that use a class when it is replaced; None if they go on with the new one."""
    if new.version > old.version:
        return _outdated(old.name, new.version, old.version)
    if machine_version < REVISED_SINCE:
        return None
    if names := other_constants(old, new):  # empty if the code differs too
        return Refused("class_mismatch", f"another program has brought {old.name} with another value of {names}")
    return None


def _outdated(name: str, version: int, older: int) -> Refused:
    """The error for a program whose version of the class is older than the group's."""
    why = f"the group has version {version} of {name}, and this program version {older}: start it with the newer class"
    is_outdated = True  # a detail of `ClassMismatch`
    return Refused("class_mismatch", why, is_outdated)
