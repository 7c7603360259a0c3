# SPDX-License-Identifier: Apache-2.0
"""The leader's answers to requests that add, list and remove users' classes."""

from __future__ import annotations

from pathlib import Path

from dthreading.objects.bundling.bundler import pack
from tests.replicas.classes.harness import module_of
from tests.replicas.replica.harness import Group
from tests.replicas.replica.user_classes import TEXT, ask, until_done


def test_class_is_added_listed_and_removed_on_all_replicas(tmp_path: Path) -> None:
    program = pack(module_of(TEXT, tmp_path).Box).program
    group = Group(version=1)
    leader = group.leader()
    assert until_done(group, leader, "add", "", 1, program.encode(), False, 1, 2, 3)["done"]
    group.pass_ms(500)
    for replica in group.replicas.values():
        assert [name for _, name in replica.machine.classes.definitions] == [program.name]
    (row,) = ask(group, leader, "list")["classes"]
    assert row == {"name": program.name, "version": 1, "namespace": "", "objects": 0}
    assert until_done(group, leader, "remove", "", program.name)["done"]
    assert ask(group, leader, "list")["classes"] == []


def test_changed_source_for_same_version_is_refused_with_hint(tmp_path: Path) -> None:
    program = pack(module_of(TEXT, tmp_path).Box).program
    other = program._replace(parts=(*program.parts, *program.parts))
    group = Group(1, version=1)
    leader = group.leader()
    assert until_done(group, leader, "add", "", 1, program.encode(), False)["done"]
    assert "@replicated(version=2)" in until_done(group, leader, "add", "", 1, other.encode(), False)["say"]


def test_program_that_is_nested_too_deeply_never_enters_the_log() -> None:
    """Its digest would raise RecursionError in every replica."""
    nested = b"\x91" * 1015 + b"\x01"  # deeper than Python's recursion limit
    program = b"\x92\xa3a.B\x91\x92\xa1a" + nested
    group = Group(version=1)
    answer = until_done(group, group.leader(), "add", "", 1, program, False)
    assert answer["refused"]
    assert "DEPTH_MAX" in answer["say"]
