# SPDX-License-Identifier: Apache-2.0
"""Pins what a short program, `dthreading lock` and the embedded replica load.

Loading modules, and freeing them at the exit, takes most of such a process's time. If a test here fails, make the new
import lazy where CONTRIBUTING.md allows that, and otherwise add it to the list.
"""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.system.programs import Programs, temporary_home, unconfigured_environment

CLIENT = {
    "_client": "discovery events forking handles holds locks naming process semaphores session settings transport",
    "_system": "modules",
    "wire": "admin auth kinds",
}
CLIENT_PACKAGES = {
    "dthreading",
    *(f"dthreading.{parent}" for parent in CLIENT),
    *(f"dthreading.{parent}.{name}" for parent, names in CLIENT.items() for name in names.split()),
}

SLOW_FOR_CLIENTS = {"asyncio", "dataclasses", "difflib", "inspect", "json", "logging", "pathlib", "pickle", "ssl"}


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Programs]:
    with temporary_home() as home, Programs(unconfigured_environment(home), tmp_path) as programs:
        yield programs


def loaded_by(start: Programs, lines: str) -> tuple[set[str], set[str]]:
    """Runs the lines in a new process. Returns all modules that they have loaded, and our packages among those."""
    source = f"""
import sys
before = set(sys.modules)
{lines}
modules = set(sys.modules) - before
print(*modules)
ours = [name for name in modules if name.startswith(("dthreading", "replicas"))]
print(*(name for name in ours if "__path__" in vars(sys.modules[name])))
"""
    program = start.run(["-c", source])
    modules, packages = set(program.hears().split()), set(program.hears().split())
    program.ends()
    return modules, packages


def test_first_lock_loads_only_the_primitives(start: Programs) -> None:
    modules, packages = loaded_by(start, "import dthreading\nwith dthreading.Lock(name='orders'): pass")
    assert packages == CLIENT_PACKAGES
    assert not modules & {*SLOW_FOR_CLIENTS, "argparse", "ctypes", "shutil"}


def test_lock_command_loads_no_other_command(start: Programs) -> None:
    lines = "from dthreading.commands.cli import main\nassert main(['lock', '--local', 'orders', '--', 'true']) == 0"
    modules, packages = loaded_by(start, lines)
    assert packages == {*CLIENT_PACKAGES, "dthreading.commands"}
    assert not modules & SLOW_FOR_CLIENTS


def test_replica_loads_optional_services_only_for_their_options(start: Programs) -> None:
    _, packages = loaded_by(start, "import replicas.cli, replicas.lifecycle")
    optional = "daemon.metrics dns installing postgres recovery"
    assert not packages & {f"replicas.{name}" for name in optional.split()}
    assert "dthreading._client.transport" not in packages


@pytest.mark.parametrize("threshold", [0, 700])
def test_loading_leaves_the_collector_as_it_was(start: Programs, threshold: int) -> None:
    source = f"import gc, dthreading; gc.set_threshold({threshold}, 3); dthreading.Lock; print(*gc.get_threshold()[:2])"
    start.run(["-c", source]).ends(says=(f"{threshold} 3",))
