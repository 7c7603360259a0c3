# SPDX-License-Identifier: Apache-2.0
"""Edits of a class that is a container, or becomes one."""

from pathlib import Path
from typing import Any

import pytest

from dthreading.errors import ClassMismatch
from dthreading.objects import named
from dthreading.testing import local
from tests.replicas.classes.deploys import SHOP, deploy

PRICES = """
from collections import OrderedDict, UserDict
from sortedcontainers import SortedDict
from dthreading.objects import replicated

@replicated(OPTIONS)
class Prices({base}):
    {body}
"""


def prices(folder: Path, base: str, body: str = "pass", options: str = "") -> Any:
    return named("prices", deploy(folder, options, (SHOP, PRICES.format(base=base, body=body))))


@pytest.mark.parametrize(
    ("before", "after", "cure"),
    [
        ("UserDict", "dict", "raise the version"),
        ("dict", "SortedDict", "raise the version"),
        ("dict", "UserDict", "keep the former one"),
        ("dict", "list", "keep the former one"),
    ],
)
def test_change_of_container_base_is_refused(before: str, after: str, cure: str, tmp_path: Path) -> None:
    with local.group():
        prices(tmp_path, before).update(tea=3)
        with pytest.raises(ClassMismatch, match=f"its base class has changed: {cure}"):
            len(prices(tmp_path, after))
        assert prices(tmp_path, before)["tea"] == 3


@pytest.mark.parametrize(
    ("before", "after", "upgrade"),
    [
        ("UserDict", "dict", "self.update(vars(self).pop('data'))"),
        ("dict", "SortedDict", "items = dict(dict.items(self)); dict.clear(self); SortedDict.__init__(self, items)"),
        ("dict", "OrderedDict", "pass"),
    ],
)
def test_upgrade_moves_items_to_new_base(before: str, after: str, upgrade: str, tmp_path: Path) -> None:
    with local.group():
        prices(tmp_path, before).update(milk=2, tea=3)
        upgraded = prices(tmp_path, after, f"def upgrade(self, old): {upgrade}", "version=2")
        assert list(upgraded.items()) == [("milk", 2), ("tea", 3)]


def test_container_serves_former_version_after_upgrade(tmp_path: Path) -> None:
    with local.group():
        old = prices(tmp_path, "SortedDict")
        old["tea"] = 3
        new = prices(tmp_path, "SortedDict", "def upgrade(self, old): self.count = len(self)", "version=2, serves=1")
        new["milk"] = 2
        old.setdefault("rice", 1)
        assert (new.count, list(old), old.get("milk")) == (1, ["milk", "rice", "tea"], 2)
