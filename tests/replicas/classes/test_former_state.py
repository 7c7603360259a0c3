# SPDX-License-Identifier: Apache-2.0
"""State is read by name after an edit. tests/system/released/class_edits.py has the table of edits."""

from __future__ import annotations

import asyncio

import pytest

from dthreading.errors import ClassMismatch, ObjectMismatch
from dthreading.objects import awaited
from tests.replicas.classes.deploys import REORDERED, method

KEEPS = method("def upgrade(self, old): pass")
SWAPS = method("def upgrade(self, old): self.items = {k: Item(v.sku, v.price) for k, v in self.items.items()}")


@pytest.mark.parametrize(
    ("options", "upgrade", "warnings"),
    [("", SWAPS, 1), ("by_name=False", SWAPS, 0), ("by_name=True", KEEPS, 0)],
    ids=["unsaid", "by place", "by name"],
)
def test_upgrade_gets_values_in_old_places_unless_it_asks(shop, capsys, options, upgrade, warnings):
    shop("").add("tea", 250)
    assert shop(f"version=2, {options}", REORDERED, upgrade).price("tea") == 250
    assert capsys.readouterr().err.count("the stored values of Item have moved") == warnings


def test_failed_upgrade_suggests_by_name(shop):
    shop("").add("tea", 250)
    adds = method("def upgrade(self, old): self.total = sum(item.price for item in self.items.values())")
    with pytest.raises(ClassMismatch, match="pass by_name=True"):
        shop("version=2", REORDERED, adds).price("tea")
    assert shop("version=2, by_name=True", REORDERED, adds).total == 250


def test_renamed_field_is_logged_once_for_all_objects(shop, capsys):
    for name in "ab":
        shop("", called=name).add("tea", 250)
    assert [shop("", ("price", "cost"), called=name).cost("tea") for name in "ab"] == [250, 250]
    assert capsys.readouterr().err == "warning: in Item, the stored price is read as cost\n"


def test_object_that_has_skipped_versions_is_read_as_its_writer_stored_it(shop):
    shop("", called="a").add("tea", 250)
    shop("version=2", REORDERED, called="b").add("tea", 250)
    third = ("    sku: str", "    tax: int = 0; sku: str")
    assert [shop("version=3", third, called=name).price("tea") for name in "ab"] == [250, 250]


def test_keys_and_values_of_large_dict_are_translated_once(shop):
    edits = [
        method("def fill(self): self.items = {Item(price=n): {Item(price=-n)} for n in range(500)}"),
        method("def is_right(self): return all(Item(price=-n) in self.items[Item(price=n)] for n in range(500))"),
    ]
    shop("", *edits).fill()
    assert shop("version=2", REORDERED, *edits).is_right()
    assert shop("version=3", REORDERED, *edits).is_right()


def test_renamed_classes_keep_records_lambdas_and_private_attributes(shop):
    edits = [
        ("items = {}", "items = {}; self.__calls = defaultdict(lambda: 10)"),
        method("def count(self): self.__calls[0] += 1; return self.__calls[0]"),
    ]
    old = shop("", *edits)
    old.add("tea", 250)
    assert old.count() == 11
    renamed = {"shop": "store", "shop.Shop": "store.Store", "shop.Item": "store.Article"}
    new = shop(f"version=2, serves=1, {renamed=}", *edits, ("Shop", "Store"), ("Item", "Article"), name="store")
    assert (new.count(), old.count()) == (12, 13)
    assert [type(program.items["tea"]).__name__ for program in (old, new)] == ["Item", "Article"]
    back = shop("version=3", *edits)
    assert (back.count(), back.price("tea")) == (14, 250)


def test_waiting_call_is_refused_if_its_argument_would_be_misread(shop):
    edits = [
        ("@dataclass(frozen=True, slots=True)\nclass Item", "import typing\nclass Item(typing.NamedTuple)"),
        method("@when(lambda self: 'rum' in self.items)\n    def put(self, item): self.items[item.sku] = item"),
    ]
    old, new = shop("", *edits), shop("version=2", *edits, REORDERED)
    old.add("tea", 250)

    async def main():
        waiting = asyncio.ensure_future(awaited(old).put(old.items["tea"]))
        await asyncio.ensure_future(awaited(old).add("gin", 800))  # a task, so that it follows the other
        await awaited(new).add("rum", 900)
        await waiting

    with pytest.raises(ClassMismatch):
        asyncio.run(main())
    assert list(new.items) == ["tea", "gin", "rum"]


def test_error_for_moved_class_names_the_option(shop):
    shop("").add("tea", 250)
    with pytest.raises(ClassMismatch, match=r'pass renamed=\{"shop.Item"'):
        shop("", ("Item", "Article")).price("tea")


MERGED = "version=2, renamed={'shop.Draft': 'shop.Item'}"
DRAFTS = (
    ("@replicated", "@dataclass(frozen=True, slots=True)\nclass Draft:\n    price: int; sku: str\n@replicated"),
    method("def draft(self, sku, price): self.items[sku] = Draft(price, sku)"),
)


def test_merged_classes_are_each_read_by_their_own_fields(shop):
    shop("", *DRAFTS, called="a").add("tea", 250)
    shop("", *DRAFTS, called="b").draft("tea", 250)
    assert [shop(MERGED, called=name).price("tea") for name in "ab"] == [250, 250]


def test_merged_classes_with_different_fields_in_one_object_are_refused(shop):
    old = shop("", *DRAFTS)
    old.add("tea", 250)
    old.draft("rum", 900)
    with pytest.raises(ClassMismatch, match="the stored Item and Draft"):
        shop(MERGED).price("tea")
    assert (old.price("tea"), old.price("rum")) == (250, 900)


def test_upgrade_is_warned_if_slots_become_attrs_class(shop, capsys):
    shop("", ("frozen=True, ", "")).add("tea", 250)
    shop("version=2", ("@dataclass(frozen=True, slots=True)", "import attrs\n@attrs.define"), KEEPS).price("tea")
    assert "the stored values of Item have moved" in capsys.readouterr().err


@pytest.mark.parametrize(("old", "stored"), [("count", "count"), ("__count", "_Shop__count")])
def test_renamed_attribute_is_logged_once_for_all_objects(shop, capsys, old, stored):
    for name in "ab":
        shop("", ("items = {}", f"items = {{}}; self.{old} = 1"), called=name).add("tea", 250)
    assert [shop("", ("items = {}", "items = {}; self.total = 0"), called=name).total for name in "ab"] == [0, 0]
    (line,) = capsys.readouterr().err.splitlines()
    assert line.startswith(f"warning: Shop no longer sets the stored {stored}, and takes total from __init__")


def test_added_attribute_is_not_logged_beside_those_set_after_init(shop, capsys):
    opens = method("def open(self): self.is_open = True")
    old = shop("", opens)
    old.open()
    assert shop("", opens, ("items = {}", "items = {}; self.total = 0")).total == 0
    assert not capsys.readouterr().err


@pytest.mark.parametrize("target", ["shop.Item.price", "shop.Shop.items", "shop.Shop.Size.BIG"])
def test_renamed_refuses_field_attribute_and_member(shop, target):
    edits = [("@replicated", "import enum\n@replicated"), method("class Size(enum.Enum): BIG = 1")]
    assert shop("renamed={'shop.Size': 'shop.Shop.Size'}", *edits).items == {}
    with pytest.raises(TypeError, match=f"renamed= takes classes and modules, and {target} is neither"):
        shop(f"renamed={{'shop.Item.old': {target!r}}}", *edits)


def test_error_for_renamed_replicated_class_names_the_option(shop):
    shop("").add("tea", 250)
    with pytest.raises(ObjectMismatch, match=r'pass renamed=\{"shop.Shop"'):
        shop("", ("Shop", "Store")).price("tea")
