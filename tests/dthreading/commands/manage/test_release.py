# SPDX-License-Identifier: Apache-2.0
"""`dthreading release`. Its effect on running programs is tested in show/test_why.py, which has a group for them."""

import json

import pytest

from dthreading.commands.manage.object_changes import signature
from tests.dthreading.commands.harness import LEADER, entry, party


@pytest.fixture(autouse=True)
def _objects(fake_group):
    fake_group.objects = [
        entry("held", holders=[party(7)], fence=41),
        entry("read", "ReadWriteLock", holders=[party(7), party(8)], fence=42),
        entry("kept", holders=[party(7)], kept=True),
        entry("free"),
        entry("permits", "Semaphore", holders=[party(7)]),
        entry("export", "Claim", taken_by="job7.py", taken_until=2**33),
        entry("stop", "Event", set=True),
    ]
    fake_group.answer("sessions", [party(7, holds=["Lock held"])])


def test_forced_release_names_fence_and_operator(command, fake_group):
    fake_group.answer("release", True)
    assert command("release", "held", "--force") == (0, "took Lock 'held' of shop from job7.py (session 7)\n", "")
    assert fake_group.queries == [(LEADER, "release", "shop", "held", 41, signature())]


def test_json_lists_all_readers(command, fake_group):
    fake_group.answer("release", True)
    result = command("release", "read", "--force", "--json")
    assert json.loads(result.out) == {"taken_from": party(7), "also_from": [party(8)]}


def test_release_is_refused_if_holder_has_changed(command, fake_group):
    fake_group.answer("release", False)
    result = command("release", "held", "--force")
    assert (result.code, result.out) == (2, "")
    assert "nothing was taken" in result.err


def test_forced_session_is_ended(command, fake_group):
    fake_group.answer("end", True)
    assert command("release", "--session", 7, "--force").out == "took Lock held from job7.py (session 7)\n"
    assert fake_group.queries[-1] == (LEADER, "end", 7, signature())


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("held", "--force takes it away"),
        ("--session 7", "has Lock held; --force ends it"),
        ("kept --force", "is kept by job7.py"),
        ("free --force", "is held by nobody"),
        ("permits --force", "is not a lock: --session"),
        ("export --force", "is not a lock: `dthreading delete --force export "),
        ("stop --force", "is not a lock: no program holds it, and `dthreading why stop "),
        ("--session 8 --force", "there is no session 8"),
        ("--force", "name a lock, or a session"),
        ("held --session 7 --force", "name a lock, or a session"),
    ],
)
def test_refused_release_sends_no_order(command, fake_group, words, message):
    result = command("release", *words.split())
    assert result.code == 2
    assert message in result.err
    assert {name for _, name, *_ in fake_group.queries} <= {"sessions"}
