# SPDX-License-Identifier: Apache-2.0
"""How the embedded group finds objects that programs named under version 0.1.0."""

import logging
from pathlib import Path
from typing import Any

import pytest

from dthreading._system.modules.module_names import of_run
from dthreading.wire.messages import Attach, Lifetime
from replicas.machine import log_commands
from replicas.machine.core import Machine
from replicas.migration.legacy_names import LegacyNames
from tests.replicas.machine.harness import Bench


class Group:
    """A machine that has a queue of one name in some namespaces."""

    def __init__(self, *namespaces: str) -> None:
        self.client = Bench().open()
        for namespace in namespaces:
            self.leave(namespace)
        self.former = LegacyNames(self.client.bench.machine.registry)

    def leave(self, namespace: str, kind: str = "Queue", arguments: Any = (0, False)) -> None:
        self.client.attach(kind, "q", *arguments, namespace=namespace)

    def home(self, project: str | Path, lifetime: Lifetime = Lifetime.NAMED) -> str | None:
        return self.former.former_namespace(self.wanted(project, lifetime))

    def wanted(self, project: str | Path, lifetime: Lifetime = Lifetime.NAMED) -> Attach:
        return Attach(1, 9, str(project), "q", "Queue", (0, False), lifetime, True)


@pytest.fixture
def shop(tmp_path: Path) -> Path:
    """A project with a script at its top, one in a subfolder, and a nested project."""
    for file in "pyproject.toml", "fill.py", "tools/count.py", "other/setup.py", "other/fill.py", "env/bin/serve":
        (tmp_path / "shop" / file).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "shop" / file).touch()
    return tmp_path / "shop"


def test_legacy_namespace_of_project_script_is_found(shop: Path) -> None:
    """This includes deleted scripts and interactive sessions in the project's folder."""
    for left in "fill.py", "tools/count.py", "env/bin/serve", "gone/long/ago.py", "-", "-c":
        group = Group(f"{shop}/{left}")
        assert group.home(shop) == f"{shop}/{left}"
        assert group.home(shop.parent) is group.home(shop / "other") is None
        assert group.home(shop, Lifetime.AUTOMATIC) is group.home(shop, Lifetime.PRIVATE) is None
        assert group.home(of_run(str(shop), "1")) is None, "a test run begins anew"


def test_non_script_namespaces_and_conditions_are_ignored(shop: Path) -> None:
    """An explicitly chosen namespace is not legacy, and a Condition has no state to move."""
    group = Group(str(shop / "other"), "fill", "")
    assert group.home(shop) is None
    group.leave(str(shop / "fill.py"), "Condition", (str(shop / "fill.py"), "q.lock", "RLock"))
    group.former = LegacyNames(group.client.bench.machine.registry)
    assert group.home(shop) is None


def test_existing_object_skips_legacy_lookup(shop: Path) -> None:
    assert Group(str(shop / "fill.py"), str(shop)).home(shop) is None


def test_ambiguous_legacy_namespaces_warn_and_match_nothing(shop: Path, caplog: pytest.LogCaptureFixture) -> None:
    """One warning names both, and how to reach them."""
    group = Group(str(shop / "fill.py"), str(shop / "tools" / "count.py"))
    with caplog.at_level(logging.WARNING, "dthreading.server"):
        assert group.home(shop) is group.home(shop) is None
    (said,) = caplog.messages
    assert f"{shop}/fill.py and {shop}/tools/count.py" in said
    assert "DTHREADING_NAMESPACE" in said


def test_object_created_after_upgrade_is_not_legacy(shop: Path) -> None:
    """A program may choose its own path as a namespace, and must then share with no other program."""
    group = Group()
    bench = group.client.bench
    bench.do(log_commands.Inherit(bench.machine.registry.made))
    group.leave(str(shop / "fill.py"))
    bench.do(log_commands.Inherit(bench.machine.registry.made))
    bench.machine = Machine.restore([bench.machine.dump()])
    assert LegacyNames(bench.machine.registry).former_namespace(group.wanted(shop)) is None


def test_launcher_namespace_is_matched_to_project(shop: Path, tmp_path: Path) -> None:
    """It goes to the project that contains it, or else to the first that asks. Tests' namespaces go to none."""
    assert Group("/usr/bin/gunicorn").home(shop) == "/usr/bin/gunicorn"
    assert Group("/usr/bin/gunicorn", str(shop / "fill.py")).home(shop) == str(shop / "fill.py")
    assert Group("/usr/bin/gunicorn", "/usr/bin/uwsgi").home(shop) is None
    assert Group("/usr/lib/python3/dist-packages/pytest/__main__.py").home(shop) is None
    assert Group(str(shop / "env/bin/serve")).home(tmp_path) is None


def test_legacy_pickle_resolves_like_its_name(shop: Path) -> None:
    """Objects that move or do not exist resolve to the project. Those that stay, or are no script's, do not."""
    fill, count = str(shop / "fill.py"), str(shop / "tools" / "count.py")

    def leads(group: Group, script: str) -> str:
        return group.former.namespace_of_pickled(script, "q", "Queue", "/the/readers")

    assert leads(Group(), fill) == leads(Group(fill), fill) == leads(Group(fill), count) == str(shop)
    both = Group(fill, count)
    assert (leads(both, fill), leads(both, count)) == (fill, count)
    assert leads(Group(), "/usr/bin/gunicorn") == "/the/readers"
    assert leads(Group(), str(shop)) == str(shop)
    assert leads(Group(), "chosen") == "chosen"
    moved = Group(fill)
    moved.client.bench.do(log_commands.Move(fill, "q", "/elsewhere"))
    assert leads(moved, fill) == "/elsewhere"
