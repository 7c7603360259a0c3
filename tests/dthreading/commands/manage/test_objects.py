# SPDX-License-Identifier: Apache-2.0
"""`dthreading objects`. Its effect on a real group is tested in tests/system/objects."""

import json
import sys
import time
from types import SimpleNamespace

import pytest

from dthreading._client.settings import config
from dthreading.commands.manage import objects
from dthreading.wire.classes.program import Program
from tests.dthreading.commands.harness import FIRST

DONE = {"done": True, "say": "it is done"}
CLASSES = [
    {"name": "shop.Jobs", "version": 2, "namespace": "shop", "objects": 3},
    {"name": "shop.Jobs", "version": 1, "namespace": "mill", "objects": 0},
]
TEXT = "from dthreading.objects import replicated\nclass Plain: pass\n@replicated(version=2)\nclass Jobs: pass\n"


@pytest.fixture
def _users_file(tmp_path, monkeypatch):
    (tmp_path / "added_jobs.py").write_text(TEXT)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    yield
    sys.modules.pop("added_jobs", None)


def test_list_sorts_by_name_and_namespace(command, fake_group):
    fake_group.answer("objects.list", DONE | {"classes": CLASSES})
    _, *rows = map(str.split, command("objects", "list").out.splitlines())
    assert rows == [["shop.Jobs", "1", "mill", "0"], ["shop.Jobs", "2", "shop", "3"]]
    assert json.loads(command("objects", "list", "--json").out) == {"classes": CLASSES[::-1]}


@pytest.mark.usefixtures("_users_file")
@pytest.mark.parametrize("place", ["added_jobs.py:Jobs", "added_jobs:Jobs"])
def test_add_sends_class_of_file_or_module_until_done(command, fake_group, monkeypatch, place):
    monkeypatch.setattr(objects, "POLL_S", 0)
    fake_group.answer("objects.list", DONE | {"classes": []})
    fake_group.answer("objects.add", {"say": "proposed"}, DONE)
    assert command("objects", "add", place) == (0, "it is done\n", "")
    _, first, again = fake_group.queries
    _, _, namespace, version, program, *_ = first
    assert (namespace, version, Program.decode(program).name) == ("shop", 2, "added_jobs.Jobs")
    assert again == first


@pytest.mark.usefixtures("_users_file", "fake_group")
@pytest.mark.parametrize(
    ("place", "message"),
    [
        ("added_jobs.py", "names no class"),
        ("added_jobs.py:Plain", "is not replicated"),
        ("added_jobs.py:Other", "AttributeError"),
        ("missing.py:Jobs", "FileNotFoundError"),
    ],
)
def test_add_of_anything_but_replicated_class_is_refused(command, place, message):
    result = command("objects", "add", place)
    assert result.code == 2
    assert message in result.err


@pytest.mark.parametrize(("options", "namespace"), [((), "shop"), (("--namespace", "mill"), "mill")])
def test_remove_uses_configured_or_given_namespace(command, fake_group, options, namespace):
    fake_group.answer("objects.list", DONE | {"classes": CLASSES})
    fake_group.answer("objects.remove", DONE)
    assert command("objects", "remove", "shop.Jobs", *options).code == 0
    assert fake_group.queries[-1] == (FIRST, "objects.remove", namespace, "shop.Jobs")


def test_remove_gets_its_ticket_from_a_query_that_leads_to_the_leader(command, fake_group, monkeypatch):
    """A server that shares a database with the leader answers "members.list" itself, and never with a ticket."""
    monkeypatch.setattr(objects, "TIMEOUT_S", 0)
    fake_group.answer("members.list", {"elsewhere": True, "say": "another replica leads"})
    fake_group.answer("objects.list", DONE | {"classes": CLASSES, "ticket": (1,)})
    fake_group.answer("objects.remove", DONE)
    assert command("objects", "remove", "shop.Jobs").code == 0
    assert fake_group.queries[-1] == (FIRST, "objects.remove", "shop", "shop.Jobs", (1,))


def test_remove_uses_a_new_ticket_without_a_pause(command, fake_group, monkeypatch):
    """Programs that register their classes would make the ticket invalid during each pause."""
    pauses = []
    monkeypatch.setattr(objects, "time", SimpleNamespace(monotonic=time.monotonic, sleep=pauses.append))
    fake_group.answer("objects.list", DONE | {"classes": CLASSES, "ticket": (1,)})
    fake_group.answer("objects.remove", *({"say": "proposed", "ticket": (number,)} for number in (2, 3, 3)), DONE)
    assert command("objects", "remove", "shop.Jobs").code == 0
    assert [query[-1] for query in fake_group.queries[-4:]] == [(1,), (2,), (3,), (3,)]
    assert pauses == [objects.POLL_S]


def test_remove_of_unknown_class_suggests_name(command, fake_group):
    fake_group.answer("objects.list", DONE | {"classes": CLASSES})
    result = command("objects", "remove", "Jobs")
    assert result.code == 2
    assert "did you mean 'shop.Jobs'?" in result.err


def test_remove_in_embedded_group_uses_configured_namespace(command, monkeypatch):
    asked = []
    monkeypatch.setattr(objects, "_ask", lambda _, *request: asked.append(request) or DONE | {"classes": CLASSES})
    config.configure(namespace="mill")
    command("objects", "remove", "shop.Jobs")
    assert asked[-1] == ("objects.remove", "mill", "shop.Jobs")
