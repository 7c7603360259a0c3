# SPDX-License-Identifier: Apache-2.0
"""The examples of the API reference run, and print what their pages show."""

import inspect
import os
import re
import subprocess
import sys
import textwrap
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import dthreading
from dthreading._system.modules.module_names import of_run
from dthreading.objects import at, when
from dthreading.testing.groups import Group
from tests.project.pages import ROOT

PAGES = sorted((ROOT / "docs").glob("api-*.rst"))
BLOCK = re.compile(r"^\.\. code-block:: \w+\n\n((?:   .*\n|\n)+)", re.MULTILINE)
RUN_S = 120


@pytest.fixture(scope="module")
def group() -> Iterator[Group]:
    with Group(1) as group:
        yield group


@pytest.fixture
def output_of(group: Group, tmp_path: Path) -> Callable[[str], str]:
    def run(program: str) -> str:
        (tmp_path / "example.py").write_text(program, encoding="utf-8")
        namespace = of_run(tmp_path.name, "1")  # a test run may add its classes itself
        environment = os.environ | group.environment(DTHREADING_NAMESPACE=namespace)
        command = [sys.executable, "-W", "error", "example.py"]
        done = subprocess.run(
            command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=RUN_S, check=False
        )
        assert (done.returncode, done.stderr) == (0, "")
        return done.stdout.strip()

    return run


def example_in(value: object) -> str:
    """The first indented block of the docstring."""
    return textwrap.dedent(re.findall(r"\n\n((?:    .*\n|\n)+)", f"{inspect.getdoc(value)}\n")[0])


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_examples_print_documented_output(page: Path, output_of: Callable[[str], str]) -> None:
    blocks = [textwrap.dedent(block) for block in BLOCK.findall(page.read_text(encoding="utf-8"))]
    assert blocks
    for program, output in zip(blocks[::2], blocks[1::2], strict=True):
        assert output_of(program) == output.strip()


def test_example_of_package_has_named_lock(output_of: Callable[[str], str]) -> None:
    assert output_of(example_in(dthreading) + "print(lock.name)") == "orders"


SURROUNDING_CLASS = """
from dthreading.objects import at, named, replicated, when

@replicated
class Example:
    def __init__(self):
        self.waiting, self.ends = ["job"], dict()

{methods}
print(named("example", Example).take())
"""


def test_examples_of_decorators_run_in_class(output_of: Callable[[str], str]) -> None:
    methods = textwrap.indent(example_in(when) + example_in(at), "    ")
    assert output_of(SURROUNDING_CLASS.format(methods=methods)) == "None"
