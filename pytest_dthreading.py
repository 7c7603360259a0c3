# SPDX-License-Identifier: Apache-2.0
"""The entry point of dthreading's pytest plugin: its options, marks and fixtures.

Every run of pytest in the environment loads this, so it imports `dthreading.testing.plugin` only when an option asks
for a group.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from typing import Any

import pytest

MARKS = {
    "nemesis": "nemesis(*faults, every=seconds): harm the group while the test runs (dthreading)",
    "leaves_locks": "leaves_locks: the test may end while it holds or awaits shared objects (dthreading)",
}

BUILTIN_MARKS = frozenset({"parametrize", "usefixtures", "filterwarnings"})
"""Common marks of pytest's own, which need no check for misspelling."""


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("dthreading", "programs on many machines (dthreading)")
    group.addoption(
        "--dthreading",
        type=int,
        metavar="N",
        help="start a group of N replicas for this run, in which the tests' locks and queues live: 1, 3, 5 or 7",
    )
    group.addoption(
        "--machines",
        metavar="N|FILE",
        help="run the tests by pytest-xdist on N machines, which are network namespaces, or on the hosts that a TOML"
        " file names; each replica has a machine, too",
    )
    group.addoption(
        "--nemesis-seed", type=int, metavar="N", help="strike as the nemesis did that has printed this seed"
    )


def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """A `conftest.py` may import modules that use the group."""
    if _is_asked_for(early_config.known_args_namespace):
        _plugin().begin(early_config)


def pytest_configure(config: pytest.Config) -> None:
    """Registers the marks, and loads the plugin if a group is asked for."""
    for line in MARKS.values():
        config.addinivalue_line("markers", line)
    if "dthreading" in getattr(config, "workerinput", ()) or _is_asked_for(config.option):
        _plugin().configure(config)


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Fails a test that is marked for faults and would run without them: no group, or a misspelt mark."""
    for mark in item.iter_markers():
        if mark.name == "nemesis":
            if _declarations_of("nemesis", item.config) == [
                MARKS["nemesis"]
            ]:  # else the project has a mark of that name
                _tests(item.config)
        elif (
            mark.name not in BUILTIN_MARKS
            and "dthreading" in sys.modules
            and not _declarations_of(mark.name, item.config)
        ):
            import difflib  # noqa: PLC0415 - see above

            for meant in difflib.get_close_matches(mark.name.lower(), MARKS, n=1, cutoff=0.8):
                pytest.fail(f"the mark {mark.name} does nothing: is it to be {meant}?", pytrace=False)


@pytest.fixture
def machines(pytestconfig: pytest.Config) -> Iterator[Any]:
    """Makes machines by their names, on which the test starts programs, and strikes them."""
    with _tests(pytestconfig).machines() as made:
        yield made


@pytest.fixture(scope="session")
def dthreading_group(pytestconfig: pytest.Config) -> Any:
    """The run's group of replicas: start, stop, kill, pause, partition them, and look at their logs."""
    return _tests(pytestconfig).group


@pytest.fixture
def worker_barrier(pytestconfig: pytest.Config) -> Any:
    """A barrier of all workers, which run the same test together with --dist=each."""
    return _tests(pytestconfig).worker_barrier()


@pytest.fixture
def worker_lock(pytestconfig: pytest.Config) -> Any:
    """A lock that all workers of the run share, whichever test they are in."""
    return _tests(pytestconfig).worker_lock()


@pytest.fixture
def unused_name() -> str:
    """A name for a lock or queue that nobody has."""
    return f"unused-{os.urandom(16).hex()}"


def _is_asked_for(options: Any) -> bool:
    return options.dthreading is not None or options.machines is not None


def _plugin() -> Any:
    from dthreading.testing import plugin  # noqa: PLC0415 - see above

    return plugin


def _declarations_of(mark: str, config: pytest.Config) -> list[str]:
    return [line for line in config.getini("markers") if line.partition(":")[0].partition("(")[0].strip() == mark]


def _tests(config: pytest.Config) -> Any:
    """What `dthreading.testing.plugin` has registered."""
    found = config.pluginmanager.getplugin("dthreading-tests")
    if found is None:
        pytest.fail("this test needs a group: run pytest with --dthreading=3, or add that to addopts", pytrace=False)
    return found
