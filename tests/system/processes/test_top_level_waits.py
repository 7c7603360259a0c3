# SPDX-License-Identifier: Apache-2.0
"""A wait that only the sharing of a lock at the top of a file makes endless is explained."""

import pytest

from tests.system.programs import Programs, until

WORKERS = {
    "thread": "lock = threading.Lock()\ndef work():\n    with lock: say('worked')\ndef hold(): lock.acquire()",
    "task": (
        "from dthreading import asyncio\nlock = asyncio.Lock()\n"
        "def work(): asyncio.run(lock.acquire()); say('worked')\ndef hold(): asyncio.run(lock.acquire())"
    ),
}

PARENT = """
import multiprocessing
if __name__ == "__main__":
    hold()
    worker = multiprocessing.get_context("spawn").Process(target=work)
    worker.start()
    worker.join()
"""


@pytest.mark.parametrize("kind", WORKERS)
def test_worker_names_the_parent_that_holds_its_lock(start: Programs, kind: str) -> None:
    program = start(WORKERS[kind] + PARENT)
    until(lambda: "private=True" in program.complaints())
    assert f":{program.pid}' (session" in program.complaints()
    assert "which has started this process" in program.complaints()


def test_script_that_imports_itself_under_its_lock_is_a_deadlock(start: Programs) -> None:
    source = """
        lock = threading.Lock()
        with lock:
            import again
    """
    program = start(source, script="again")
    until(lambda: "deadlock" in program.complaints().lower() and "private=True" in program.complaints())
