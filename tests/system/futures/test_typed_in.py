# SPDX-License-Identifier: Apache-2.0
"""An executor in a program without a file, such as a notebook."""

import os
import re

import pytest

from tests.command_runner import run
from tests.system.programs import Group, Programs

CELL = """
import multiprocessing
from dthreading.futures import Executor

def square(number):
    return number * number

with Executor(1, {options}) as pool:
    future = pool.submit(square, 3)
    print(future.exception() or future.result())
"""


@pytest.mark.skipif(not hasattr(os, "fork"), reason="the advice is to fork")
def test_error_for_function_of_a_cell_names_a_context_that_runs_it(group: Group, start: Programs) -> None:
    error = run(["-c", CELL.format(options="")], start.environment).stdout
    assert "square is defined in a notebook or other program without a file" in error
    (advised,) = re.findall("mp_context=.*", error)
    assert run(["-c", CELL.format(options=advised)], start.environment).stdout == "9\n"
