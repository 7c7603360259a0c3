# SPDX-License-Identifier: Apache-2.0
"""The ids of groups that were restored from another group's data."""

from dthreading.wire.identifiers import descendant, descends


def test_group_descends_from_all_its_ancestors():
    child = descendant("a1", "b2")
    grandchild = descendant(child, "c3")
    assert descends(child, "a1")
    assert descends(grandchild, child)
    assert descends(grandchild, "a1")


def test_group_does_not_descend_from_itself_its_child_or_sibling():
    child = descendant("a1", "b2")
    assert not descends(child, child)
    assert not descends("a1", child)
    assert not descends(child, descendant("a1", "b"))
