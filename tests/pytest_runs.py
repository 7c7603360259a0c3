# SPDX-License-Identifier: Apache-2.0
"""Helpers that run pytest on one small file, as a user would."""

import pytest

from dthreading.testing import NotHere
from dthreading.testing.machines import Network

WAIT_S = 300.0
HEAD = "import os, threading, time\nimport pytest\nimport dthreading, dthreading.queue\n"


def run(pytester: pytest.Pytester, text: str, *options: str, status: int | None = None, **outcomes: int) -> str:
    """Run pytest on a file with this text, check the outcomes and the exit status, and return the output."""
    pytester.makepyfile(test_it=HEAD + text)
    result = pytester.runpytest_subprocess(*options, timeout=WAIT_S)
    result.assert_outcomes(**outcomes)
    assert result.ret == (int("failed" in outcomes or "errors" in outcomes) if status is None else status)
    return result.stdout.str()


def require_machines() -> None:
    """Skip the test if this system cannot create network namespaces."""
    try:
        Network().close()
    except NotHere as reason:
        pytest.skip(str(reason))
