# SPDX-License-Identifier: Apache-2.0
"""What the sections of the overview show to a visitor whose rights are limited."""

from typing import Any

import pytest

from dthreading.wire.auth.rights import OPERATOR, Rights
from replicas.daemon.page.overview import member_problems, object_problems
from tests.dthreading.commands.harness import entry
from tests.replicas.daemon.harness import Running

OF_SHOP = {"text": "a fault in shop", "is_unwritable": False, "namespace": "shop", "name": "jobs"}
OF_BANK = {"text": "a fault in bank", "is_unwritable": False, "namespace": "bank", "name": "jobs"}
OF_NO_OBJECT = {"text": "a fault in a session", "is_unwritable": False}


@pytest.mark.parametrize(("fault", "is_for_shop"), [(OF_SHOP, True), (OF_BANK, False), (OF_NO_OBJECT, False)])
def test_fault_of_a_snapshot_is_shown_only_to_those_with_its_namespace(
    running: Running, fault: dict[str, Any], is_for_shop: bool
) -> None:
    statuses = {"one": running.operator().query("status") | {"snapshot_faults": [fault]}}

    def is_shown_with(rights: Rights) -> bool:
        return any(fault["text"] in problem for problem in member_problems(statuses, 0.0, rights))

    assert is_shown_with(Rights())
    assert is_shown_with(Rights(OPERATOR, ("shop",))) is is_for_shop


def test_viewer_of_one_namespace_is_warned_of_its_broken_object() -> None:
    """The count of broken objects in a replica's status is hidden from such a viewer."""
    (problem,) = object_problems([entry("stock", fault="KeyError")], 10, Rights(OPERATOR, ("shop",)))
    assert problem.startswith("Lock 'stock' of shop is broken")
