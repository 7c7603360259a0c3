# SPDX-License-Identifier: Apache-2.0
"""The client's exit hooks run once in each process, although both `atexit` and `multiprocessing` call them."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster import Cluster
from tests.system.programs import Programs, temporary_home, unconfigured_environment

UTIL, OURS = "import multiprocessing.util\n", "import dthreading as threading, dthreading.queue as queue\n"


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1, memory=True) as one:
        yield one


@pytest.mark.parametrize("imports", [UTIL + OURS, OURS + UTIL], ids=["multiprocessing first", "dthreading first"])
def test_warning_of_unnamed_items_is_printed_once(tmp_path: Path, imports: str) -> None:
    """This needs the embedded group: a repeated warning of servers is dropped anyway."""
    script = tmp_path / "shop.py"
    script.write_text(imports + "jobs = queue.Queue()\njobs.put(1)\n")
    with temporary_home() as home, Programs(unconfigured_environment(home), tmp_path) as start:
        program = start.run([str(script)])
        program.ends(complains="items end with this process")
        assert program.complaints().count("items end with this process") == 1


@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_hooks_run_once_in_parent_and_child_and_after_the_programs_handlers(start: Programs, method: str) -> None:
    lines = f"""
        import atexit
        from dthreading._client.transport import runtime
        atexit.register(say, "handler") if __name__ == "__main__" else None
        import multiprocessing.util
        runtime.exit_hooks.append(lambda: say("hook"))
        def work():
            threading.Lock(name="books").locked()
        if __name__ == "__main__":
            work()
            (child := multiprocessing.get_context({method!r}).Process(target=work)).start()
            child.join()
            say("joined")
    """
    start(lines).ends(says=("hook", "joined", "handler", "hook"))
