# SPDX-License-Identifier: Apache-2.0
"""The plugin's options, and how it starts and ends a run. Each test here starts its own pytest run."""

import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.pytest_runs import WAIT_S, require_machines, run
from tests.system.programs import until

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.usefixtures("outside")

ROOT = Path(__file__).resolve().parents[4]


SPREAD = """
def test_would_wait_for_ever(worker_barrier):
    pass

@pytest.mark.parametrize("number", range(4))
def test_shares_a_lock(worker_lock, number):
    with worker_lock:
        with open("alone", "x"):
            time.sleep(0.05)
        os.remove("alone")

def test_kills_its_worker():
    if not os.path.exists("killed"):
        open("killed", "w").close()
        os._exit(1)

@pytest.mark.parametrize("number", range(4))
def test_goes_on_in_another(worker_lock, dthreading_group, number):
    with worker_lock:
        assert dthreading_group.wait_until_ready().alive
"""


@pytest.mark.parametrize(
    ("mode", "passed"),
    [
        ("load", 8),
        pytest.param("loadfile", 9, marks=pytest.mark.deep),
        pytest.param("worksteal", 8, marks=pytest.mark.deep),
    ],
)
def test_xdist_distributes_tests_and_replaces_crashed_worker(pytester: pytest.Pytester, mode: str, passed: int) -> None:
    """With `loadfile` the replaced worker begins with the test that killed the first one."""
    said = run(pytester, SPREAD, "--dthreading=1", "-n2", f"--dist={mode}", passed=passed, failed=1, errors=1)
    assert f"with --dist={mode} one worker runs this test and would wait for the others for ever" in said


def test_each_worker_gets_its_own_machine(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> None:
    """The example of docs/reference-testing.md."""
    require_machines()
    page = (ROOT / "docs" / "reference-testing.md").read_text(encoding="utf-8")
    (example,) = re.findall(r"^```python\n(import socket\n.*?)^```$", page, re.MULTILINE | re.DOTALL)
    monkeypatch.setenv("DTHREADING_LEASE", "2")
    run(pytester, example, "--dthreading=3", "--machines=2", passed=2)


STAYS = """
def test_stays(dthreading_group):
    dthreading_group.pause()
    dthreading_group.grow
    with open("here", "w") as file:
        file.write(os.environ["DTHREADING_SECRET_FILE"])
    time.sleep(600)
"""


@pytest.mark.parametrize(
    ("number", "options"),
    [
        (signal.SIGINT, ()),
        (signal.SIGKILL, ("-n1",)),
        pytest.param(signal.SIGINT, ("--machines=1",), marks=pytest.mark.deep),
        pytest.param(signal.SIGKILL, ("--machines=1",), marks=pytest.mark.deep),
    ],
)
def test_terminated_run_leaves_nothing_behind(pytester: pytest.Pytester, number: int, options: tuple[str, ...]) -> None:
    if "--machines=1" in options:
        require_machines()
    pytester.makepyfile(test_it="import os, time\n" + STAYS)
    here = pytester.path / "here"
    with subprocess.Popen([sys.executable, "-m", "pytest", "--dthreading=1", *options], cwd=pytester.path) as program:
        until(lambda: here.exists() and here.read_text(), WAIT_S)
        folder = Path(here.read_text()).parent
        assert processes_with(str(folder))
        program.send_signal(number)
    until(lambda: not processes_with(str(folder)) and not folder.exists())


def processes_with(word: str) -> list[str]:
    """The processes that run with that word in their command line."""
    done = subprocess.run(["ps", "-A", "-ww", "-o", "pid=,stat=,args="], capture_output=True, text=True, check=True)
    return [line for line in done.stdout.splitlines() if word in line and line.split()[1][0] != "Z"]


SILENT = """
import sys

def test_is_not_loaded():
    assert not [name for name in sys.modules if name.startswith(("dthreading.", "replicas"))]

def test_says_what_to_do(dthreading_group):
    pass
"""


def test_plugin_is_inactive_unless_enabled(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(SILENT)
    result = pytester.runpytest_subprocess()
    result.assert_outcomes(passed=1, errors=1)
    result.stdout.fnmatch_lines(["this test needs a group: run pytest with --dthreading=3, or add that to addopts"])


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--dthreading=2"], "--dthreading=2: a group has 1, 3, 5 or 7 replicas"),
        (["--machines=0"], "--machines=0: say how many, or name a TOML file with hosts"),
        (["--machines=2", "-n2"], "--machines says where the workers run, so it cannot be combined with -n or --tx"),
        (["--machines=2", "-pno:xdist"], "--machines needs pytest-xdist"),
    ],
)
def test_invalid_options_are_usage_errors(pytester: pytest.Pytester, options: list[str], message: str) -> None:
    result = pytester.runpytest_subprocess(*options)
    assert result.ret == pytest.ExitCode.USAGE_ERROR
    assert message in result.stderr.str()


REWRITTEN = """
def test_modules():
    assert "@pytest_ar" in globals()
    assert "@pytest_ar" not in vars(dthreading.queue)
"""


def test_asserts_of_the_package_are_not_rewritten(pytester: pytest.Pytester) -> None:
    """Rewriting compiles each module anew. pytest marks the package for that only if it is installed from a wheel."""
    pytester.makepyfile(as_from_wheel="import pytest; pytest.register_assert_rewrite('dthreading')")
    run(pytester, REWRITTEN, "-p", "as_from_wheel", passed=1)
