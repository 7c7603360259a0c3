# SPDX-License-Identifier: Apache-2.0
"""An edit of a notebook's class applies only to the objects that are opened with it."""

from unittest import mock

import pytest

from dthreading.errors import ClassMismatch
from dthreading.objects import named, private
from dthreading.testing import local
from dthreading.wire.versions import MACHINE_VERSION
from replicas.machine import class_commands
from replicas.machine.core import Machine
from tests.replicas.classes.deploys import BROKEN, deploy


@pytest.fixture
def group():
    with local.group() as group:
        yield group
        assert not group.faults


@pytest.fixture
def cell(tmp_path, group):
    """Returns the class of a notebook in which prices are multiplied by `factor`."""

    def run(factor, options="", *edits):
        with mock.patch("dthreading.objects.bundling.bundler.module_name", return_value="__main__"):
            return deploy(tmp_path, options, ("[sku].price", f"[sku].price * {factor}"), *edits)

    return run


def stocked(name, cls):
    shop = named(name, cls)
    shop.add("tea", 1)
    return shop


@pytest.mark.parametrize("options", ["", "version=2"])
def test_edit_leaves_other_objects_alone(cell, options):
    original = cell(1)
    real, own = stocked("real", original), private(original)
    own.add("tea", 1)
    experiment = stocked("experiment", cell(1000, options))
    shops = real, own, named("real", original), stocked("new", original), experiment
    assert [shop.price("tea") for shop in shops] == [1, 1, 1, 1, 1000]


def test_edit_applies_to_each_object_that_is_opened_with_it(cell):
    first, second = (stocked(name, cell(1)) for name in ("first", "second"))
    edited = cell(2)
    assert (named("first", edited).price("tea"), first.price("tea"), second.price("tea")) == (2, 2, 1)
    assert named("second", edited).price("tea") == 2


def test_notebook_can_edit_its_class_although_another_has_a_higher_version(cell):
    stocked("real", cell(1))
    experiment = stocked("experiment", cell(1000, "version=2"))
    assert (named("real", cell(3)).price("tea"), experiment.price("tea")) == (3, 1000)


def test_new_version_of_an_object_refuses_its_former_class(cell):
    old = stocked("real", cell(1))
    new = named("real", cell(2, "version=2"))
    assert new.price("tea") == 2
    for shop in old, named("real", cell(3)):
        with pytest.raises(ClassMismatch, match="version 2"):
            shop.price("tea")
    assert new.price("tea") == 2


def test_former_class_takes_an_object_back_after_a_failed_upgrade(cell):
    stocked("real", cell(1))
    with pytest.raises(ClassMismatch, match="upgrade"):
        named("real", cell(2, "version=2", BROKEN)).price("tea")
    assert named("real", cell(1)).price("tea") == 1


def test_snapshot_has_the_class_of_each_object(cell, group):
    stocked("real", cell(1))
    stocked("experiment", cell(2))
    stocked("experiment", cell(3))
    group.catch_up()
    restored = Machine.restore([group.machine.dump()])
    digests = {obj.name: obj.require_definition().digest for obj in restored.registry.objects.values()}
    assert digests == {"real": cell(1)._shared_info.digest, "experiment": cell(3)._shared_info.digest}


def test_too_many_classes_in_use_are_refused(cell, monkeypatch):
    monkeypatch.setattr(class_commands, "FORMER_CLASSES_MAX", 2)
    shops = [stocked(f"shop {factor}", cell(factor)) for factor in (1, 2, 3)]
    with pytest.raises(ClassMismatch):
        stocked("shop 4", cell(4))
    assert [shop.price("tea") for shop in shops] == [1, 2, 3]


def test_edit_applies_to_all_objects_at_version_11(cell, monkeypatch):
    monkeypatch.setattr(class_commands, "OWN_CLASSES_SINCE", MACHINE_VERSION + 1)
    real = stocked("real", cell(1))
    stocked("experiment", cell(1000))
    assert real.price("tea") == 1000
