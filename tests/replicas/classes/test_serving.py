# SPDX-License-Identifier: Apache-2.0
"""Programs of several versions of a class use one object."""

import asyncio

import pytest

from dthreading.errors import ClassMismatch, ProtocolError
from dthreading.objects import awaited, named, reset
from tests.replicas.classes.deploys import BROKEN, REORDERED, method

TIMES = ("price(self, sku): return", "price(self, sku, times=1, *more, **named): return times *")


@pytest.fixture
def old(shop):
    old = shop("version=1")
    old.add("tea", 250)
    return old


def test_old_program_calls_new_method_with_its_defaults(shop, old):
    new = shop("version=2, serves=1", TIMES, ("times=1", "times=2"))
    assert (new.price("tea", 3), old.price("tea"), shop("version=1").price("tea")) == (750, 500, 500)
    assert list(new.items) == list(old.items) == ["tea"]


def test_other_text_of_served_version_is_refused(shop, old):
    shop("version=2, serves=1").price("tea")
    with pytest.raises(ClassMismatch, match="another text of version 1"):
        shop("version=1", TIMES).price("tea")


def test_rollback_drops_only_arguments_that_are_defaults(shop, old):
    new = shop("version=2, serves=1", TIMES)
    assert new.price("tea", 2) == 500
    assert shop("version=3, serves=(1, 2)").price("tea") == old.price("tea") == new.price("tea") == 250
    with pytest.raises(TypeError, match="takes other arguments"):
        new.price("tea", 2)


@pytest.mark.parametrize("use", [reset, lambda shop: shop.add("tea", 0)], ids=["reset", "call"])
def test_attached_programs_that_are_no_longer_served_are_refused(shop, old, use):
    programs = [old, *(shop(f"version={version}, serves={version - 1}") for version in (2, 3, 4))]
    assert [program.price("tea") for program in programs] == [250] * 4
    for program in programs[:2]:
        with pytest.raises(ClassMismatch, match="version 4"):
            use(program)
    assert programs[3].price("tea") == 250
    reset(programs[2])
    assert not programs[3].items


@pytest.mark.parametrize(
    ("edit", "reason"),
    [
        (BROKEN, r"upgrade\(\) raised AttributeError.*itmes.*\(shop, line 15\)$"),
        (REORDERED, "the fields or members of Item have changed"),
        (("self, sku, price", "self, price, sku"), r"the parameters of add\(\) have changed"),
        (("self, sku, price", "self, sku, price, tax"), r"the parameters of add\(\) have changed"),
    ],
    ids=["upgrade", "fields", "parameters", "required parameter"],
)
def test_object_stays_with_old_version_if_new_one_cannot_take_it(shop, old, edit, reason):
    with pytest.raises(ClassMismatch, match=reason):
        shop("version=2, serves=1", edit).price("tea")
    old.add("rum", 900)
    assert list(shop("version=3, serves=1").items) == ["tea", "rum"]


def test_new_object_is_made_by_old_version_if_new_init_raises(shop, old):
    with pytest.raises(ClassMismatch, match=r"__init__\(\) raised ZeroDivisionError"):
        shop("version=2, serves=1", ("items = {}", "items = 1 / 0"), called="other").price("tea")
    assert shop("version=1", called="other").items == {}


def test_record_from_old_program_gains_new_fields(shop):
    edits = ("(frozen=True, slots=True)", ""), method("def put(self, item): self.items[0] = item")
    old = shop("version=1", *edits)
    old.add("tea", 250)
    item = old.items["tea"]
    new = shop("version=2, serves=1", *edits, ("int = 0", "int = 0; tags: list = field(default_factory=list)"))
    new.price("tea")
    old.put(item)
    assert new.items[0].tags == []


def test_waiting_calls_outlast_deploy_and_rollback(shop):
    edits = [
        method("@when(lambda self, sku: sku in self.items)\n    def wait(self, sku): return self.items[sku].price"),
        method("def order(self, sku): return then(self.wait, sku)"),
    ]
    programs = [
        shop("version=1", *edits),
        shop("version=2, serves=1", *edits, ("wait(self, sku)", "wait(self, sku, times=1)")),
        shop("version=3, serves=(1, 2)", *edits),
    ]

    async def main():
        waits = []
        for program in map(awaited, programs):
            waits += [asyncio.ensure_future(call("tea")) for call in (program.wait, program.order)]
            await asyncio.ensure_future(program.add("rum", 900))  # a task, so that it follows those
        await program.add("tea", 250)
        return await asyncio.gather(*waits)

    assert asyncio.run(main()) == [250] * 6


def test_old_version_returns_after_failed_upgrade(shop, old):
    unused = shop(
        "version=2", BROKEN, ("items = {}", "items = {}; self.new = Item"), ("Item", "Article"), called="unused"
    )
    assert not unused.items
    with pytest.raises(ClassMismatch, match=r"there is no shop\.Item"):
        named("it", type(unused)).price("tea")
    assert old.price("tea") == 250
    assert not named("unused", type(old)).items


def test_old_version_does_not_return_once_an_object_has_newer_state(shop, old):
    shop("version=2", BROKEN, called="other").add("rum", 900)
    with pytest.raises(ClassMismatch, match="itmes"):
        shop("version=2", BROKEN).price("tea")
    with pytest.raises(ClassMismatch, match="the group has version 2"):
        old.price("tea")
    assert shop("version=3, serves=(1, 2)").price("tea") == old.price("tea") == 250


def test_old_version_does_not_return_without_failure(shop, old):
    assert not shop("version=2", called="other").items
    with pytest.raises(ClassMismatch, match="the group has version 2"):
        old.price("tea")


@pytest.mark.parametrize("result", ["self.items", "defaultdict(int, self.items)"], ids=["plain", "pickled"])
def test_results_after_rollback_have_fields_of_callers_version(shop, result):
    edits = ("(frozen=True, slots=True)", ""), method(f"def all(self): return {result}")
    shop("version=1", *edits).add("tea", 250)
    new = shop("version=2, serves=1", *edits, ("int = 0", "int = 0; tags: list = field(default_factory=list)"))
    new.price("tea")
    shop("version=3, serves=(1, 2)", *edits).add("rum", 900)
    assert new.all()["rum"].tags == []


def test_record_in_set_from_old_program_gains_new_fields_before_it_is_hashed(shop):
    edits = (", slots=True", ""), method("def is_among(self, items): return self.items['tea'] in items")
    old = shop("version=1", *edits)
    old.add("tea", 250)
    items = {old.items["tea"]}
    shop("version=2, serves=1", *edits, ("int = 0", "int = 0; tags: tuple = field(default_factory=tuple)")).price("tea")
    assert old.is_among(items)


@pytest.mark.parametrize(("base", "before", "after"), [("Flag", "A | B", "A | B | C"), ("Enum", "A", "C")])
def test_enum_with_new_last_member_and_changed_alias_serves(shop, base, before, after):
    edits = [
        ("@replicated", f"class Tag(enum.{base}): A = enum.auto(); B = enum.auto(); USUAL = {before}\n@replicated"),
        ("from collections", "import enum\nfrom collections"),
        method("def tag(self): return self.items.setdefault(0, Tag.USUAL).value"),
    ]
    old = shop("version=1", *edits)
    value = old.tag()
    new = shop("version=2, serves=1", *edits, (f"USUAL = {before}", f"C = enum.auto(); USUAL = {after}"))
    assert new.tag() == old.tag() == value


@pytest.mark.parametrize("outcome", ["return Tier(2)", "return Tier(2), len", "raise KeyError(Tier(2))"])
def test_enum_member_that_old_program_lacks_is_explained(shop, outcome):
    tier = "@replicated", "import enum\nclass Tier(enum.Enum):\n    BASIC = 1\n@replicated"
    promote = method(f"def promote(self): self.add('tea', 1); {outcome}")
    old = shop("version=1, on_error='undo'", tier, promote)
    old.add("tea", 250)
    new = shop("version=2, serves=1", tier, promote, ("BASIC = 1", "BASIC = 1; GOLD = 2"))
    assert new.price("tea") == 250
    explanation = r"Shop.promote\(\) has run.*(Tier.GOLD|valid Tier).*another version"
    with pytest.raises(ProtocolError, match=explanation):
        old.promote()
    assert new.price("tea") == (250 if outcome.startswith("raise") else 1)
    with pytest.raises(ProtocolError, match=explanation):
        asyncio.run(awaited(old).promote())
