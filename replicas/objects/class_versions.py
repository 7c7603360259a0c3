# SPDX-License-Identifier: Apache-2.0
"""Refuses the programs whose copy of a user's class differs from the group's.

The group runs its own copy of a class, so a program with another copy would get results that its code does not explain.
A program is admitted if its class has the group's version and text, or if the group's class *serves* its version, which
it declares with `@replicated(serves=...)`.
"""

from replicas.migration.versions import REVISED_SINCE
from replicas.objects.base import Refused
from replicas.objects.class_catalogue import Catalogue, Definition, other_constants


def check_class(classes: Catalogue, definition: Definition, version: int, digest: str) -> None:
    """Raises Refused unless a client's class is the group's `definition`, or one which that serves."""
    name = definition.name
    if version in definition.options.serves:
        served = classes.served_by(definition)
        if version not in served:
            return  # the group does not have its code
        definition = served[version]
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


def check_caller(classes: Catalogue, definition: Definition, version: int | None) -> None:
    """Raises Refused unless an attached program is still served. None is the version of a class without `serves`."""
    serves = definition.options.serves
    if version is None:
        served = classes.served_by(definition)
        is_served = not serves or any(old not in served or not served[old].options.serves for old in serves)
    else:
        is_served = version == definition.version or version in serves
    if not is_served:
        is_outdated = True
        why = f"version {definition.version} of {definition.name} does not serve this program's version"
        raise Refused("class_mismatch", why, is_outdated)


def refusal_after(old: Definition, new: Definition, machine_version: int) -> Refused | None:
    """Returns the error for the programs that use a class when it is replaced, or None if they may go on."""
    if new.version != old.version and _may_share_programs(old, new):
        return None  # the worker refuses the calls of those that are not served
    if new.version > old.version:
        return _outdated(old.name, new.version, old.version)
    if new.version < old.version:
        return Refused("class_mismatch", f"the group has gone back to version {new.version} of {new.name}")
    if old.options.serves and not new.options.serves:
        return Refused("class_mismatch", f"version {new.version} of {new.name} no longer serves earlier versions")
    if machine_version < REVISED_SINCE:
        return None
    if names := other_constants(old, new):  # empty if the code differs too
        return Refused("class_mismatch", f"another program has brought {old.name} with another value of {names}")
    return None


def _may_share_programs(old: Definition, new: Definition) -> bool:
    """Returns whether there is a version whose programs both classes admit."""
    return not {old.version, *old.options.serves}.isdisjoint({new.version, *new.options.serves})


def _outdated(name: str, version: int, older: int) -> Refused:
    """Returns the error for a program whose version of the class is older than the group's."""
    why = f"the group has version {version} of {name}, and this program version {older}: start it with the newer class"
    is_outdated = True  # a detail of `ClassMismatch`
    return Refused("class_mismatch", why, is_outdated)
