# SPDX-License-Identifier: Apache-2.0
"""The numbers of ready-made classes jump after a restore, and only then."""

import pytest

from dthreading.wire.classes.call_formats import CHECK_OBJECT, OBJECT_CHANGED, REFUSE_CHANGE
from dthreading.wire.classes.program import READY
from replicas.classes.library import Clock
from replicas.classes.worker import Worker
from replicas.classes.worker_messages import Tag
from tests.replicas.classes.harness import answers, call_message, module_of, stored_object
from tests.replicas.machine.harness import PARKED
from tests.replicas.objects.test_fence_floors import Group

SUBCLASS = """
from dthreading.objects import left
from dthreading.objects.ready import {base}
class Own({base}):
    def note(self, entry):
        return self.append(entry)
    def clear(self):
        self._entries.clear()
        self._end = 0
    @left
    def _note_end(self, who):
        if getattr(self, "notes_ends", False):
            self.append("ended")
    def note_ends(self):
        self.notes_ends = True
    def look(self):
        return "seen"
    def refuse(self):
        raise ValueError("no")
    def letters(self):
        yield from "ab"
"""


def group_of(name):
    group = Group()
    group.name = f"{READY}.{name}"
    return group


def group_of_subclass(base, folder):
    group = Group()
    group.name = ""
    group.bring(module_of(SUBCLASS.format(base=base), folder).Own)
    return group


def say(group, *call):
    return group.say(group.attach(), *call)


def restore_latest(group):
    group.backups = group.backups[-1:]
    group.restore()


@pytest.mark.parametrize("is_subclass", [False, True])
def test_reader_of_a_log_misses_no_entry_and_gets_none_twice(is_subclass, tmp_path):
    group = group_of_subclass("Log", tmp_path) if is_subclass else group_of("Log")
    kept = []
    for entries in "ab", "cd", "ef":
        kept += [(say(group, "append", entry), entry) for entry in entries]
        assert kept[-1][0] == kept[-2][0] + 1
        group.back_up()
        undone = say(group, "append", "undone")
        restore_latest(group)
    assert say(group, "read", 0, 100) == kept
    kept.append((say(group, "append", "g"), "g"))
    assert say(group, "read", undone + 1, 100) == kept[-1:]
    for index, (number, _) in enumerate(kept):
        assert say(group, "read", number, 3) == kept[index : index + 3]


def test_log_drops_its_oldest_entries_across_a_jump():
    group = group_of("Log")
    appended = [(group.say(group.attach(3), "append", "a"), "a")]
    group.back_up()
    restore_latest(group)
    log = group.attach(3)
    for entry in "bcde":
        appended.append((group.say(log, "append", entry), entry))
        assert group.say(log, "read", 0, 100) == appended[-3:]


def test_numbers_of_a_log_jump_only_with_an_entry(tmp_path):
    """Otherwise a reader at the end would get an empty list at once, again and again."""
    group = group_of_subclass("Log", tmp_path)
    say(group, "append", "a")
    group.back_up()
    restore_latest(group)
    say(group, "look")
    assert group.attach().call("read", group.data.dumps([1, 100])) is PARKED


def test_first_entry_that_a_subclass_adds_to_a_restored_log_has_a_new_number(tmp_path):
    group = group_of_subclass("Log", tmp_path)
    group.back_up()
    undone = say(group, "note", "undone")
    restore_latest(group)
    assert say(group, "note", "a") > undone


def test_entry_of_a_method_without_a_caller_has_a_new_number(tmp_path):
    group = group_of_subclass("Log", tmp_path)
    say(group, "note_ends")
    group.back_up()
    undone = say(group, "append", "undone")
    restore_latest(group)
    visitor = group.attach()
    group.say(visitor, "look")
    visitor.client.close()
    assert {entry for _, entry in say(group, "read", undone + 1, 100)} == {"ended"}


def test_subclass_may_set_the_count_of_its_log_back(tmp_path):
    group = group_of_subclass("Log", tmp_path)
    say(group, "append", "a")
    group.back_up()
    restore_latest(group)
    for entry in "bc":
        say(group, "clear")
        appended = say(group, "append", entry), entry
        assert say(group, "read", 0, 100) == [appended]


@pytest.mark.parametrize("base", ["Config", "Election", "JobManager", "Log", "Members"])
def test_jump_is_not_taken_for_a_change_that_a_method_has_made(base, tmp_path):
    group = group_of_subclass(base, tmp_path)
    if base == "Log":
        say(group, "append", "a")
    group.back_up()
    restore_latest(group)
    _, details, *_ = group.attach().call("refuse" + CHECK_OBJECT, group.data.dumps([]))
    assert not details.startswith(OBJECT_CHANGED)
    assert list(say(group, "letters" + CHECK_OBJECT)) == ["a", "b"]
    assert say(group, "look" + CHECK_OBJECT + REFUSE_CHANGE) == "seen"


@pytest.mark.parametrize("has_existed", [True, False])
def test_version_of_a_config_does_not_repeat(has_existed):
    group = group_of("Config")
    if has_existed:
        say(group, "set", "site", "first", None, False)
    group.back_up()
    undone = say(group, "set", "site", "undone", None, False)
    assert undone == 1 + has_existed
    restore_latest(group)
    assert say(group, "set", "site", "new", None, False) > undone


def test_former_worker_cannot_finish_another_job():
    group = group_of("JobManager")
    say(group, "put", "job")
    group.back_up()
    undone, _ = say(group, "take")
    restore_latest(group)
    say(group, "take")
    assert say(group, "finish", undone) is False


def test_log_does_not_jump_under_a_leader_of_the_previous_release(tmp_path):
    """Such a leader sends the floor of elections with every object, and starts the worker that is installed now."""
    source = "from dthreading.objects import replicated\nfrom dthreading.objects.ready import Log\n"
    source += "@replicated\nclass A(Log): pass"
    stored = stored_object(source, tmp_path, fence_floor=10**14, machine_version=11)
    worker = Worker(Clock(lambda: 0.0), lambda *_: None)
    worker.step((Tag.LOAD, 1, 0, stored))
    worker.step(call_message(1, 1, "append", "a"))
    assert answers(worker.take().steps) == {1: 0}
