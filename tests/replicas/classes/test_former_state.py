# SPDX-License-Identifier: Apache-2.0
"""State is read by name after an edit. tests/system/released/class_edits.py has the table of edits."""

import asyncio

import pytest

from dthreading.errors import ClassMismatch, ObjectMismatch
from dthreading.objects import awaited
from tests.replicas.classes.deploys import REORDERED, method

KEEPS = method("def upgrade(self, old): pass")
SWAPS = method("def upgrade(self, old): self.items = {k: Item(v.sku, v.price) for k, v in self.items.items()}")


@pytest.mark.parametrize(("options", "upgrade"), [("by_name=False", SWAPS), ("by_name=True", KEEPS)])
def test_class_with_upgrade_has_to_say_who_moves_the_values(shop, capsys, options, upgrade):
    shop("").add("tea", 250)
    with pytest.raises(ClassMismatch, match=r"values of Item have moved.*pass by_name=True"):
        shop("version=2", REORDERED, upgrade).price("tea")
    assert shop(f"version=2, {options}", REORDERED, upgrade).price("tea") == 250
    assert not capsys.readouterr().err


def test_renamed_field_is_refused_until_upgrade_decides(shop):
    shop("").add("tea", 250)
    for options, edits in ("", ()), ("version=2", [KEEPS]), ("version=2, by_name=False", ()):
        with pytest.raises(ClassMismatch, match=r"price would be read as cost.*version.*upgrade"):
            shop(options, ("price", "cost"), *edits).cost("tea")
    assert shop("version=2, by_name=False", ("price", "cost"), KEEPS).cost("tea") == 250


def states(members):
    return (
        ("@replicated", f"import enum\nclass State(enum.Enum): {members}\n@replicated"),
        method("def pay(self): self.items[7] = State.PAID"),
        method("def state(self): return self.items[7].name"),
    )


def test_renumbered_enum_is_refused_until_upgrade_converts_it(shop):
    old, new = states("NEW = 1; PAID = 2"), states("NEW = 1; CANCELLED = 2; PAID = 3")
    converts = method("def upgrade(self, old): self.items[7] = State(self.items[7].value + 1)")
    shop("", *old).pay()
    for options, edits in ("", ()), ("version=2", [KEEPS]), ("version=2, by_name=True", [KEEPS]):
        with pytest.raises(ClassMismatch, match=r"State.PAID has another value.*version.*upgrade"):
            shop(options, *new, *edits).state()
        assert shop("", *old).state() == "PAID"
    assert shop("version=2, by_name=False", *new, converts).state() == "PAID"


def test_edit_of_enum_that_is_not_stored_is_not_refused(shop):
    shop("", *states("NEW = 1; PAID = 2")).add("tea", 250)
    assert shop("", *states("NEW = 2; PAID = 1")).price("tea") == 250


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


def test_upgrade_has_to_decide_if_slots_become_attrs_class(shop):
    shop("", ("frozen=True, ", "")).add("tea", 250)
    with pytest.raises(ClassMismatch, match="the stored values of Item have moved"):
        shop("version=2", ("@dataclass(frozen=True, slots=True)", "import attrs\n@attrs.define"), KEEPS).price("tea")


@pytest.mark.parametrize("old", ["count", "__count"])
@pytest.mark.parametrize(
    "renamed",
    [("items = {}", "items = {}; self.total = 0"), method("total = 0\n    def bump(self): self.total += 1")],
    ids=["in __init__", "with a default in the class"],
)
def test_renamed_attribute_is_refused_until_upgrade_copies_it(shop, old, renamed):
    shop("", ("items = {}", f"items = {{}}; self.{old} = 1")).add("tea", 250)
    with pytest.raises(ClassMismatch, match=rf"no longer sets the stored \w*{old}, and total.*version.*upgrade"):
        shop("", renamed).price("tea")
    assert shop("version=2", renamed, method(f"def upgrade(self, old): self.total = self.{old}")).total == 1


def test_added_attribute_is_not_refused_beside_those_set_after_init(shop, capsys):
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
