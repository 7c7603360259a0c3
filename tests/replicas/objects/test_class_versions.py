# SPDX-License-Identifier: Apache-2.0
"""Which programs may use a class that the group has in another version or text."""

import pytest

from dthreading.wire.classes.program import ClassOptions, Program
from dthreading.wire.versions import MACHINE_VERSION
from replicas.migration.versions import REVISED_SINCE
from replicas.objects.base import Refused
from replicas.objects.class_catalogue import Catalogue, Definition, former_namespace
from replicas.objects.class_versions import check_caller, check_class, refusal_after
from tests.replicas.objects.test_class_catalogue import program


def definition(version: int, *serves: int, source: str = "LIMIT = 1") -> Definition:
    with_options = Program.decode(program(source))._replace(options=ClassOptions(serves))
    return Definition("n", version, with_options.encode())


def catalogue_with(*former: Definition) -> Catalogue:
    catalogue = Catalogue()
    for old in former:
        catalogue.load(former_namespace("n", old.writer), old.version, old.data)
    return catalogue


@pytest.mark.parametrize(
    ("version", "is_same_text", "message"),
    [
        (4, True, None),
        (4, False, "another text of version 4"),
        (5, True, "has version 4 of shop.Cart, and this program 5"),
        (3, True, None),
        (3, False, "another text of version 3"),
        (2, False, None),  # served, although the group does not have its code
        (1, True, "start it with the newer class"),
    ],
)
def test_program_attaches_with_the_present_class_or_a_served_one(
    version: int, is_same_text: bool, message: str | None
) -> None:
    present, former = definition(4, 2, 3), definition(3)
    digest = (former if version == 3 else present).digest if is_same_text else "other"
    if message is None:
        check_class(catalogue_with(former), present, version, digest)
    else:
        with pytest.raises(Refused, match=message):
            check_class(catalogue_with(former), present, version, digest)


@pytest.mark.parametrize(
    ("present", "former", "version", "is_served"),
    [
        (definition(3), [], None, True),
        (definition(3, 2), [], None, True),
        (definition(3, 2), [definition(2)], None, True),
        (definition(3, 2), [definition(2, 1)], None, False),
        (definition(3, 2), [], 3, True),
        (definition(3, 2), [], 2, True),
        (definition(3, 2), [], 1, False),
    ],
)
def test_attached_program_goes_on_only_while_its_version_is_served(
    present: Definition, former: list[Definition], version: int | None, is_served: bool
) -> None:
    if is_served:
        check_caller(catalogue_with(*former), present, version)
    else:
        with pytest.raises(Refused, match="does not serve"):
            check_caller(catalogue_with(*former), present, version)


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        (definition(1), definition(2, 1), None),
        (definition(1), definition(2), "start it with the newer class"),
        (definition(2), definition(1), "has gone back to version 1"),
        (definition(2, 1), definition(2), "no longer serves"),
        (definition(2, 1), definition(2, 1, source="def f(): pass"), None),
        (definition(1), definition(1, source="def f(): pass"), None),
        (definition(1), definition(1, source="LIMIT = 2"), "another value of LIMIT"),
    ],
)
def test_replacing_a_class_refuses_the_programs_that_cannot_go_on(
    old: Definition, new: Definition, message: str | None
) -> None:
    refusal = refusal_after(old, new, MACHINE_VERSION)
    assert refusal is None if message is None else message in refusal.message


def test_changed_constant_refuses_no_program_in_an_early_machine_version() -> None:
    old, new = definition(1), definition(1, source="LIMIT = 2")
    assert refusal_after(old, new, REVISED_SINCE - 1) is None
    assert refusal_after(old, new, REVISED_SINCE) is not None
