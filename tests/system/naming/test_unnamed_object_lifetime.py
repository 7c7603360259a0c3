# SPDX-License-Identifier: Apache-2.0
"""Lifetime of unnamed objects: on the embedded group and on servers, they end when their program does."""

import textwrap
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.cluster import Cluster
from tests.system.programs import Group, Programs, end_embedded, until
from tests.system.project_layouts import Layout

USE = """
    stop = threading.Event()
    todo = queue.Queue()
    meeting = threading.Barrier(2)
    seen = stop.is_set(), todo.qsize(), meeting.broken
    todo.put("left over")
    stop.set()
    meeting.abort()
"""
NEW, USED = "(False, 0, False)", "(True, 1, True)"


@pytest.fixture(scope="module")
def machine() -> Iterator[Layout]:
    with Layout() as layout:
        yield layout


@pytest.fixture
def here(machine: Layout) -> Iterator[Layout]:
    machine.move()
    yield machine
    machine.stop()


def test_each_run_starts_with_fresh_objects(here: Layout) -> None:
    """This holds as soon as the previous run has ended. While a run lasts, other processes share its objects."""
    here.write({"job.py": USE + "    say(seen)", "stay.py": "import job\ntold()"})
    for _ in range(3):
        here.run("job.py").ends(says=(NEW,), complains=None)
    staying = here.run("stay.py")
    staying.hears(NEW)
    here.run("job.py").ends(says=(USED,), complains=None)
    staying.tell()
    staying.ends(complains=None)
    here.run("job.py").ends(says=(NEW,), complains=None)


def test_objects_reset_after_crash_when_lease_expires(here: Layout) -> None:
    here.write({"job.py": USE + "    say(seen)\n    if sys.argv[1:]: os.kill(os.getpid(), signal.SIGKILL)"})
    here.run("-c", "import dthreading; print(dthreading.Lock(name='up').acquire(), flush=True); input()").hears("True")
    here.run("job.py", "crash", DTHREADING_LEASE="3").ends(-9, says=(NEW,))

    def is_new() -> bool:
        again = here.run("job.py")
        said = again.hears()
        again.ends(complains=None)
        return said == NEW

    until(is_new)


WORKERS = """
    import multiprocessing

    def work():
        from job import seen, say
        say(seen)

    if __name__ == "__main__":
        method = sys.argv[1]
        for _ in range(2):
            if method == "os.fork":
                child = os.fork()
                if not child:
                    work()
                    sys.exit()
                os.waitpid(child, 0)
            else:
                child = multiprocessing.get_context(method).Process(target=work)
                child.start()
                child.join()
"""


@pytest.mark.parametrize("method", ["os.fork", "fork", "spawn", "forkserver"])
def test_sequential_child_workers_share_objects(here: Layout, method: str) -> None:
    """This holds even if the parent never uses or imports the objects. The next run starts fresh."""
    here.write({"job.py": USE})
    (here.folder / "serve.py").write_text("import os, sys\n" + textwrap.dedent(WORKERS))
    for _ in range(2):
        here.run("serve.py", method).ends(says=(NEW, USED), complains=None)


def test_last_process_warns_of_discarded_items(here: Layout) -> None:
    """It warns once, and says how to keep them. The last process may be a parent that used nothing itself."""
    here.write({
        "line.py": "work = queue.Queue()\nempty = queue.Queue()\nkept = queue.Queue(name='kept')",
        "put.py": "import line\nline.work.put(1)\nline.kept.put(1)\nsay('put')\ntold()",
        "fork.py": "import line\nif not os.fork():\n    line.work.put(1)\n    sys.exit()\nos.wait()",
    })  # fmt: skip
    first, last = here.run("put.py"), here.run("put.py")
    for program in (first, last):
        program.hears("put")
    first.tell()
    first.ends()
    last.tell()
    last.ends(complains="Queue 'line.work' (2). Name it, as in Queue(name='line.work')")
    here.run("fork.py").ends(complains="Queue 'line.work' (1)")
    here.run("-c", "import dthreading.queue as q; print(q.Queue(name='kept').qsize())").ends(says=("2",))


CONTAINERS = """
    seen, empty, count = threading.Set(), threading.List(), threading.Value(0)
    say(seen.add("page"), len(empty), count.increment())
"""
CONTAINER_WARNING = "used them: Set 'crawl.seen' (1). Name it, as in Set(name='crawl.seen')"


def test_last_process_warns_of_containers_with_entries(here: Layout) -> None:
    here.write({"crawl.py": CONTAINERS})
    here.run("crawl.py").ends(says=("True 0 1",), complains=CONTAINER_WARNING)


def test_run_on_servers_ends_with_its_last_process_which_warns(group: Group, start: Programs) -> None:
    text = CONTAINERS + "    told()"
    first = start(text, script="crawl")
    first.hears("True 0 1")
    second = start(text, script="crawl")
    second.hears("False 0 2")
    first.tell()
    first.ends()
    group.until(lambda: all(len(node.ask("sessions")) == 1 for node in group.cluster.nodes))
    second.tell()
    second.ends(complains=CONTAINER_WARNING)
    group.until(lambda: not group.cluster.leader().ask("sessions"))
    start(text, script="crawl").hears("True 0 1")


def test_name_that_the_warning_advises_keeps_the_data_on_servers(start: Programs) -> None:
    text = CONTAINERS.replace("Set()", "Set(name='crawl.seen')").replace(", count.increment()", "")
    start(text, script="crawl").ends(says=("True 0",))
    start(text, script="crawl").ends(says=("False 0",))


@pytest.mark.parametrize("method", ["fork", "forkserver"])
def test_child_on_servers_does_not_warn_of_items_that_its_parent_reads_later(start: Programs, method: str) -> None:
    text = """
        import multiprocessing
        results = queue.Queue()
        def work():
            results.put("result")
        if __name__ == "__main__":
            child = multiprocessing.get_context(sys.argv[1]).Process(target=work)
            child.start()
            child.join()
            say(results.get_nowait())
    """
    start(text, method).ends(says=("result",))


def test_run_on_servers_outlasts_an_exit_if_linger_is_given(tmp_path: Path) -> None:
    with (
        Cluster(1, options=("--linger", "300")) as cluster,
        closing(Programs(Group(cluster, "linger").environment(), tmp_path)) as start,
    ):
        start(CONTAINERS, script="crawl").ends(says=("True 0 1",))
        cluster.until(lambda: not cluster.leader().ask("sessions"))
        start(CONTAINERS, script="crawl").ends(says=("False 0 2",))


def test_named_objects_of_test_run_live_as_long_as_the_run(here: Layout) -> None:
    """They persist between the run's consecutive programs, and are removed when the run ends."""
    put = "items = queue.Queue(name='items')\nsay(items.qsize())\nitems.put(1)"
    test = (
        "import subprocess\ndef test():\n    for _ in range(2): subprocess.run([sys.executable, 'put.py'], check=True)"
    )
    here.write({"put.py": put, "test_put.py": test})
    given = {"PYTHONPATH": str(Path(pytest.__file__).parent.parent), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    run = here.run("-m", "pytest", "-q", "-s", "-p", "no:cacheprovider", "test_put.py", **given)
    run.hears("0", "1")
    assert run.process.wait(60) == 0
    until(lambda: here.ask("locks", "items").startswith("no objects"))


def test_process_that_began_earlier_finds_what_a_finished_run_has_left(here: Layout) -> None:
    """It does so even if the replica has restarted meanwhile."""
    here.write({"early.py": USE + "    say(seen)", "late.py": "say('begun')\ntold()\nimport early"})
    late = here.run("late.py")
    late.hears("begun")
    here.run("early.py").ends(says=(NEW,), complains=None)
    until(lambda: '"finished"' in here.ask("locks", "--json", "early.todo"))
    end_embedded(here.home)
    late.tell()
    late.ends(says=(USED,), complains=None)
    here.run("early.py").ends(says=(NEW,), complains=None)


def test_paused_process_keeps_its_run_and_its_private_data_until_it_is_killed(here: Layout) -> None:
    pause = "import job\nresults = threading.Manager().dict(a=1)\nfor _ in 'ab': say(results.copy()), told()"
    here.write({"job.py": USE + "    say(seen)", "pause.py": pause})
    paused = here.run("pause.py", DTHREADING_LEASE="1")
    paused.hears(NEW, "{'a': 1}")
    paused.stop()
    (row,) = [row for row in here.ask("sessions").splitlines() if "pause.py" in row]
    here.run("-m", "dthreading", "release", "--session", row.split()[0], "--force").process.wait()
    until(lambda: "pause.py" not in here.ask("sessions"))
    here.run("job.py").ends(says=(USED,), complains=None)
    paused.go_on()
    paused.tell()
    paused.hears("{'a': 1}")
    paused.kill()
    until(lambda: "~" not in here.ask("locks"))


PREDECESSOR = """
    from job import todo

    if sys.argv[1] == "itself":
        todo.put("left over")
    elif os.fork() == 0:
        todo.put("left over")
        os._exit(0)
    else:
        os.wait()
    say("has put")
    told()
"""


@pytest.mark.parametrize("putter", ["itself", "its child"])
def test_process_that_starts_just_before_the_end_of_a_run_continues_it(here: Layout, putter: str) -> None:
    """The replica looks at its users only once a second, so it has to note when one ends."""
    successor = "from job import *\nsay('has started')\ntold()\nsay(todo.qsize())\ntodo.clear()"
    here.write({"job.py": "todo = queue.Queue()", "old.py": PREDECESSOR, "new.py": successor})
    for _ in range(3):
        old = here.run("old.py", putter)
        old.hears("has put")
        new = here.run("new.py")
        new.hears("has started")
        old.kill()
        here.run("-c", "import dthreading; dthreading.Lock(name='other').locked()").ends()  # lets its session end
        new.tell()
        new.ends(says=("1",), complains=None)
