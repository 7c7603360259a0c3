# SPDX-License-Identifier: Apache-2.0
"""Parsing the command lines of Python processes."""

import pytest

from dthreading._client.settings import runner_detection


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("python app.py -v", ["app.py", "-v"]),
        ("/usr/bin/python3.12 -u -W error -X dev app.py", ["app.py"]),
        ("python -um unittest discover", ["-m", "unittest", "discover"]),
        ("python -mpytest", ["-m", "pytest"]),
        ("python --check-hash-based-pycs always -m pytest", ["-m", "pytest"]),
        ("python -c pass", ["-c", "pass"]),
        ("python - argument", ["-", "argument"]),
        ("python -i", []),
        ("bash test.sh", None),
        ("", None),
    ],
)
def test_script_arguments_skip_interpreter_options(command, expected):
    assert runner_detection.script_arguments(command.split()) == expected
