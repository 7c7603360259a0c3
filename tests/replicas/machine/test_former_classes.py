# SPDX-License-Identifier: Apache-2.0
"""Which former classes a group keeps."""

import sys

import pytest

from dthreading.errors import ClassMismatch
from replicas.machine import class_commands
from replicas.machine.log_commands import Define
from replicas.migration.versions import FORMER_CLASSES_SINCE
from replicas.replica.members.member_requests import ClassRequests
from tests.replicas.classes.deploys import BROKEN, REORDERED, deploy, method
from tests.replicas.classes.harness import NOW_S, Led
from tests.replicas.machine.harness import settings_of


class Operated(Led):
    """A group whose classes are changed by an operator's requests."""

    def __init__(self, folder):
        super().__init__()
        self.name, self.folder = "shop.Shop", folder

    def ask(self, verb, *arguments):
        for _ in range(5):
            answer = ClassRequests(self.machine, self.do, self._workers._runner.load).answer(verb, arguments)
            if answer["done"] or answer.get("refused"):
                return answer
            self.go_on()
        raise AssertionError(answer)

    def request(self, *arguments):
        info = deploy(self.folder, *arguments)._shared_info
        return Define("n", info.version, info.packed.program.encode(), replaces=False)

    def add(self, *arguments):
        return self.ask("add", *self.request(*arguments))["say"]

    def store(self, name):
        self.say(self.attach(name=name), "add", "tea", 250)

    def price(self, name):
        return self.say(self.attach(name=name), "price", "tea")

    def kept(self):
        (row,) = self.ask("list")["classes"]
        return row.get("kept", [])


@pytest.fixture
def group(tmp_path):
    group = Operated(tmp_path)
    group.add("")
    group.store("a")
    return group


def test_writer_is_kept_in_snapshots_until_no_object_needs_it(group):
    for version in 2, 3, 4:
        group.add(f"{version=}", REORDERED)
    group.again()
    assert (group.kept(), group.price("a"), group.kept()) == ([1], 250, [])
    group.add("version=5")
    assert sorted(version for _, version, _ in group.machine.classes.dump()) == [4, 5]


def test_writer_outlasts_removal_of_class(group):
    group.ask("remove", "n", "shop.Shop")
    assert group.ask("list")["classes"] == []
    group.add("", REORDERED)
    assert group.price("a") == 250


def test_objects_are_upgraded_early_at_the_limit(group, monkeypatch):
    monkeypatch.setattr(class_commands, "FORMER_CLASSES_MAX", 2)
    for version, name in enumerate("bcde", 2):
        assert group.add(f"{version=}", *[REORDERED] * (version % 2)) == f"the group has version {version} of shop.Shop"
        group.store(name)
        assert len(group.machine.classes.definitions) <= 3
    assert [group.price(name) for name in "abcde"] == [250] * 5


def test_class_is_refused_at_the_limit_if_no_object_can_be_upgraded(group, monkeypatch):
    monkeypatch.setattr(class_commands, "FORMER_CLASSES_MAX", 1)
    group.add("version=2", BROKEN)
    assert "FORMER_CLASSES_MAX = 1" in group.add("version=3")
    assert group.kept() == [1]


def test_replaced_class_stands_in_for_writer_that_earlier_release_has_discarded(tmp_path, capsys):
    group = Operated(tmp_path)
    group.machine.set_limits(settings_of(machine_version=FORMER_CLASSES_SINCE - 1))
    group.do(group.request(""))
    group.store("a")
    group.do(group.request("version=2", method("def other(self): pass")))
    assert not group.machine.classes.former
    group.machine.set_limits(settings_of())
    group.add("version=3", REORDERED)
    assert group.price("a") == 250
    assert "the class that stored Item was not kept" in capsys.readouterr().err


@pytest.mark.parametrize("options", ["version=2", "version=2, serves=1"])
def test_timer_and_left_method_outlast_failed_upgrade(tmp_path, options):
    edits = [
        method(
            f"@at(lambda self: {NOW_S + 5} if 'tea' in self.items else None)\n    def _due(self): del self.items['tea']"
        ),
        method("@left\n    def _left(self, who): self.add('rum', 900)"),
    ]
    group = Operated(tmp_path)
    group.add("", *edits)
    handle = group.attach()
    group.say(handle, "add", "tea", 250)
    group.say(handle, "add", "gin", 800)
    group.add(options, *edits, BROKEN)
    with pytest.raises(ClassMismatch, match="itmes"):
        group.say(group.attach(), "2:price", "tea")
    assert group.add("", *edits) == "the group has version 1 of shop.Shop"
    group.go_on(10)
    assert b"tea" not in group.object("it").pickled.image
    handle.client.close()
    assert group.say(group.attach(), "price", "rum") == 900


def test_class_with_options_is_ignored_in_older_logs(tmp_path):
    group = Operated(tmp_path)
    group.machine.set_limits(settings_of(machine_version=FORMER_CLASSES_SINCE - 1))
    group.do(group.request("version=2, serves=1"))
    assert not group.machine.classes.definitions


@pytest.mark.parametrize(
    ("upgrade", "reason"),
    [(BROKEN, "itmes"), (method("def upgrade(self, old): raise MemoryError"), "has run out of memory")],
    ids=["raises", "ends worker"],
)
def test_served_programs_go_on_while_group_has_class_whose_upgrade_fails(tmp_path, upgrade, reason):
    """These programs cannot add their class again, as those of an in-process group would."""
    group = Operated(tmp_path)
    group.add("")
    group.store("it")
    group.add("version=2, serves=1", upgrade)
    assert group.price("it") == 250
    group.again()
    with pytest.raises(ClassMismatch, match=reason):
        group.say(group.attach(), "2:price", "tea")
    group.say(group.attach(), "add", "rum", 900)
    group.add("version=3, serves=1")
    assert group.say(group.attach(), "3:price", "rum") == 900


def test_writer_that_no_longer_loads_is_logged(tmp_path, monkeypatch, capsys):
    group = Operated(tmp_path)
    group.add(
        "", ("@dataclass", "import attrs\n@attrs.define\nclass Tag: pass\n@dataclass"), method("def tag(self): Tag()")
    )
    group.store("a")
    group.add("version=2")
    monkeypatch.setitem(sys.modules, "attrs", None)
    group.again()
    assert group.price("a") == 250
    assert "version 1 of Shop no longer loads" in capsys.readouterr().err
