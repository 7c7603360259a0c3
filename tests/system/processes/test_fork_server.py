# SPDX-License-Identifier: Apache-2.0
"""Children of the fork server, with which `multiprocessing` starts processes by default on Linux."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.system.programs import Programs, temporary_home, unconfigured_environment


@pytest.fixture
def start() -> Iterator[Programs]:
    """Starts programs that have nothing configured, in a home folder of their own."""
    with temporary_home() as home, Programs(unconfigured_environment(home), home) as programs:
        yield programs


def test_child_belongs_to_its_parents_program_and_test_run(start: Programs) -> None:
    """The fork server's command line ends with its parent's arguments, which here are those of a test runner."""
    program = start(
        """
        import multiprocessing
        from dthreading._client.settings import runner_process
        from dthreading._system.processes import own_program
        def identity():
            return own_program(), runner_process.current()
        if __name__ == "__main__":
            with multiprocessing.get_context("forkserver").Pool(1) as pool:
                theirs = pool.apply(identity)
            assert all(theirs) and theirs == identity(), (theirs, identity())
        """,
        "test",
        script="manage",
    )
    program.ends()
