# SPDX-License-Identifier: Apache-2.0
"""CI cannot pass without its tests: the parts cover them all, and a failure or a missing program fails the run."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]

SUITE = """
import pytest

def test_single(): pass

@pytest.mark.parametrize("seed", range(8))
def test_seed(seed): assert seed != 5
"""

SUITE_WITH_EXCEPTIONS = """
import pytest

@pytest.fixture(scope="module")
def cluster(): pass

@pytest.mark.parametrize("case", range(3))
def test_in_group(cluster, case): pass

def test_also_in_group(cluster): pass

@pytest.mark.every_part
@pytest.mark.parametrize("case", range(2))
def test_rare_kind(cluster, case): pass
"""

BINDING_SUITE = """
import dthreading
from dthreading._client.transport import runtime

def test_binds():
    dthreading.configure(servers={address!r})
    runtime.client()
"""

LATER_SUITE = """
from dthreading._client.settings import config
from dthreading._client.transport import runtime

def test_reads_own_settings(monkeypatch):
    monkeypatch.setenv("DTHREADING_NAMESPACE", "later")
    assert (config.current().namespace, config.current().servers, runtime._clients) == ("later", (), {})
"""


def run(*command: str | Path, cwd: Path = ROOT, **variables: str) -> subprocess.CompletedProcess[str]:
    """Run a command without the variables of the `make` that may be running this test."""
    environment = {"PATH": os.environ["PATH"], "HOME": str(Path.home()), **variables}
    return subprocess.run(command, cwd=cwd, env=environment, check=False, capture_output=True, text=True)


def run_part(folder: Path, part: str, suite: str = SUITE) -> subprocess.CompletedProcess[str]:
    (folder / "test_suite.py").write_text(suite, encoding="utf-8")
    options = "-v", "-p", "tests.rotation", f"--part={part}", f"--rootdir={folder}"
    return run(sys.executable, "-m", "pytest", *options, folder, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")


def test_parts_together_run_each_test_once(tmp_path: Path) -> None:
    runs = [run_part(tmp_path, f"{number}/3") for number in (1, 2, 3)]
    names = [name for ran in runs for name in re.findall(r"::(\S+) (?:PASSED|FAILED)", ran.stdout)]
    assert sorted(names) == [*(f"test_seed[{seed}]" for seed in range(8)), "test_single"]
    assert sorted(ran.returncode for ran in runs) == [0, 0, 1]
    assert sorted(len(re.findall(r"::test_seed\S+ (?:PASSED|FAILED)", ran.stdout)) for ran in runs) == [2, 3, 3]


def test_tests_of_one_group_stay_together_and_each_part_has_a_marked_test(tmp_path: Path) -> None:
    outputs = [run_part(tmp_path, f"{number}/3", SUITE_WITH_EXCEPTIONS).stdout for number in (1, 2, 3)]
    assert sorted(len(re.findall(r"in_group\S* PASSED", output)) for output in outputs) == [0, 0, 4]
    marked = [re.findall(r"test_rare_kind\[(\d)\] PASSED", output) for output in outputs]
    assert sorted(marked) in ([["0"], ["0"], ["1"]], [["0"], ["1"], ["1"]])


@pytest.mark.parametrize("part", ["0/4", "5/4", "2"])
def test_part_that_does_not_exist_is_refused(tmp_path: Path, part: str) -> None:
    assert run_part(tmp_path, part).returncode == pytest.ExitCode.USAGE_ERROR


def test_file_that_binds_the_process_to_a_group_does_not_affect_later_files(tmp_path: Path, nobody: str) -> None:
    (tmp_path / "test_first.py").write_text(BINDING_SUITE.format(address=nobody))
    (tmp_path / "test_second.py").write_text(LATER_SUITE)
    result = run(sys.executable, "-m", "pytest", "-p", "tests.conftest", tmp_path)
    assert "2 passed" in result.stdout, result.stdout


def test_unknown_suite_fails_instead_of_selecting_the_quick_tests() -> None:
    ran = run("make", "--eval=show: ; @echo $(call suite,misspelt)", "show")
    assert (ran.returncode, ran.stdout) == (2, "")
    assert "tests/suites.txt has no suite misspelt" in ran.stderr


def test_stages_go_on_after_failure_and_report_it_with_their_part(tmp_path: Path) -> None:
    (tmp_path / "Makefile").write_text("bad:\n\t@echo why >&2; false\ngood:\n\t@touch good\n", encoding="utf-8")
    ran = run(ROOT / ".ci/stages", "bad", "good", cwd=tmp_path, PART="2", PARTS="4")
    assert ran.returncode == 1
    assert (tmp_path / "good").exists()
    assert re.findall(r"^(\w+) +[\d.]+ +[\d.]+$", ran.stdout, re.MULTILINE) == ["bad", "good", "total"]
    assert "why\n" in ran.stderr
    assert ran.stderr.endswith("Failed: bad\n")
    assert ran.stdout.endswith("part 2 of 4 of the long tests. To repeat it: .ci/run test-all PART=2\n")


def test_stages_end_with_the_failed_tests_and_their_causes(tmp_path: Path) -> None:
    (tmp_path / "test_suite.py").write_text(SUITE, encoding="utf-8")
    (tmp_path / "Makefile").write_text(
        f"bad:\n\t@{sys.executable} -m pytest -p tests.progress -n 1\n", encoding="utf-8"
    )
    ran = run(ROOT / ".ci/stages", "bad", cwd=tmp_path, PYTHONPATH=str(ROOT))
    failure = f"FAILED test_suite.py::test_seed[5]: {tmp_path}/test_suite.py:7: assert 5 != 5"
    assert ran.stderr.splitlines()[-2:] == [failure, "Failed: bad"]


@pytest.mark.parametrize(("ci", "status"), [("", 0), ("true", 2)])
def test_missing_interpreter_fails_only_in_ci(ci: str, status: int) -> None:
    ran = run("make", "test-no-gil", "FREE_THREADED=3.99t", CI=ci)
    assert ran.returncode == status
    assert "CPython 3.99t is not on this machine" in ran.stdout


def test_missing_program_ends_run_and_is_named(tmp_path: Path) -> None:
    """The path lacks apt too, so nothing is installed."""
    for program in ("bash", "dirname", "id", "make"):
        (tmp_path / program).symlink_to(shutil.which(program))
    ran = run(ROOT / ".ci/run", "help", PATH=str(tmp_path))
    assert ran.returncode == 1
    assert "the tests need the program git" in ran.stderr
