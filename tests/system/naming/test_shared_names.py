# SPDX-License-Identifier: Apache-2.0
"""When two processes refer to the same object: unnamed module-level, named and private objects, and namespaces."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster import Cluster
from tests.system.programs import Group, Programs


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """Automatically named objects outlive their users by the server's lease, which is half a second here."""
    with Cluster(3, options=("--linger", "0.5")) as three:
        yield three


ONE_SCRIPT = """
    lock = threading.Lock()
    class Work:
        items: queue.Queue = queue.Queue()
        ready = threading.Condition()
    if sys.argv[1] == "first":
        with lock:
            say("holds", lock.name, Work.items.name, Work.ready.name)
            told()
        with Work.ready:
            assert Work.ready.wait_for(lambda: not Work.items.empty())
        say(Work.items.get())
    else:
        assert not lock.acquire(blocking=False)
        say("waits")
        with lock, Work.ready:
            Work.items.put("item")
            Work.ready.notify()
"""


def test_unnamed_objects_of_one_script_are_shared(group: Group, start: Programs) -> None:
    """This is an ordinary program, with unnamed objects at module level and in class bodies."""
    first = start(ONE_SCRIPT, "first", script="jobs")
    first.hears("holds jobs.lock jobs.Work.items jobs.Work.ready")
    second = start(ONE_SCRIPT, "second", script="jobs")
    second.hears("waits")
    first.tell()
    second.ends()
    first.ends(says=("item",))


def test_script_with_non_utf8_file_name_works(group: Group, start: Programs) -> None:
    """The file name is not valid UTF-8, while the group accepts only text."""
    odd = os.fsdecode(b"caf\xe9")
    first = start(ONE_SCRIPT, "first", script=odd)
    first.hears(r"holds caf\udce9.lock caf\udce9.Work.items caf\udce9.Work.ready")
    second = start(ONE_SCRIPT, "second", script=odd)
    second.hears("waits")
    first.tell()
    second.ends()
    first.ends(says=("item",))


def test_package_module_objects_are_shared_however_it_is_run(group: Group, start: Programs, tmp_path: Path) -> None:
    """`import pkg.locks`, `python -m pkg` and `from pkg import locks` all give the same object."""
    package = tmp_path / "pkg"
    package.mkdir()
    (package / "__init__.py").write_text("")
    (package / "locks.py").write_text("import dthreading\norders = dthreading.Lock()\n")
    main = "from pkg import locks\nfrom dthreading import Event\nmine = Event()\nprint(locks.orders.name, mine.name)\n"
    (package / "__main__.py").write_text(main)
    (package / "tool.py").write_text(main)
    run = {"PYTHONPATH": f"{start.environment['PYTHONPATH']}:{tmp_path}"}
    start.run(["-m", "pkg"], **run).ends(says=("pkg.locks.orders pkg.__main__.mine",))
    start.run(["-m", "pkg.tool"], **run).ends(says=("pkg.locks.orders pkg.tool.mine",))
    code = "import pkg.locks; print(pkg.locks.orders.name)"
    start.run(["-c", code], **run).ends(says=("pkg.locks.orders",))


def test_instance_attribute_objects_are_private(group: Group, start: Programs) -> None:
    """With the common `self.lock = Lock()`, each lock is separate, and the user is warned once per call site."""
    lines = """
        class Worker:
            def __init__(self):
                self.lock = threading.Lock()
        workers = [Worker() for _ in range(3)]
        assert len({worker.lock.name for worker in workers}) == 3
        for worker in workers:
            assert worker.lock.acquire(blocking=False)
        say("held")
        told()
    """
    programs = [start(lines, script="workers") for _ in range(2)]
    for program in programs:
        program.hears("held")
    assert not group.rows("workers:"), "they must stay in their process"
    for program in programs:
        program.tell()
        program.ends(complains="Lock(name=f'workers.Worker.lock[{key}]')")
        assert program.complaints().count("PrivateNameWarning") == 1
    group.until(lambda: not group.rows())


def test_strict_naming_raises_for_unnameable_object(group: Group, start: Programs) -> None:
    program = start(
        """
        module_level = threading.Lock()
        named = queue.Queue(name="named")
        def make():
            return threading.Semaphore(3)
        try:
            make()
        except threading.AmbiguousName as error:
            assert isinstance(error, ValueError)
            say(error)
        for condition in (threading.Condition(name="c"), threading.Condition(threading.Lock(), name="d")):
            with condition:
                condition.notify()
    """,
        script="strict",
        DTHREADING_NAMING="strict",
    )
    said = program.hears()
    assert "strict.py:" in said
    assert "this Semaphore() makes a new object on each evaluation" in said
    assert "Semaphore(name='strict.make.semaphore')" in said
    program.ends()


def test_invalid_naming_mode_is_reported(start: Programs) -> None:
    program = start("def f(): threading.Lock()\nf()", DTHREADING_NAMING="strikt")
    program.ends(1, complains="DTHREADING_NAMING must be one of auto, warn, strict, not 'strikt'")


def test_namespaces_isolate_programs(group: Group, start: Programs) -> None:
    lines = "lock = threading.Lock(name='x'); say(lock.acquire(blocking=False)); told()"
    first, second = (start(lines, script=f"{n}", DTHREADING_NAMESPACE=f"{group.namespace}-{n}") for n in (1, 2))
    first.hears("True")
    second.hears("True")
    third = start(lines, script="3", DTHREADING_NAMESPACE=f"{group.namespace}-1")
    third.hears("False")
    for program in (first, second, third):
        program.tell()
        program.ends()


SECOND_RUN = """
    items = queue.Queue()
    done = threading.Event()
    kept = threading.Semaphore(5, name="kept")
    say(items.qsize(), done.is_set(), kept.acquire(blocking=False))
    items.put("left behind")
    done.set()
"""


def test_second_run_resets_unnamed_and_keeps_named_objects(group: Group, start: Programs) -> None:
    """Unnamed objects start fresh, as with `threading`, once a lease has passed since the first run."""
    stays = start("kept = queue.Queue(name='stays'); kept.put('here')", script="stays")
    stays.ends()
    first = start(SECOND_RUN, script="job", DTHREADING_LEASE="600")
    first.ends(says=("0 False True",))
    group.until(lambda: group.row("job.items").get("run") == "finished")
    second = start(SECOND_RUN, script="job")
    second.ends(says=("0 False True",))
    start("say(queue.Queue(name='stays').get_nowait())", script="stays").ends(says=("here",))


def test_run_after_killed_one_starts_afresh(group: Group, start: Programs) -> None:
    first = start(SECOND_RUN + "    told()\n", script="job")
    first.hears("0 False True")
    group.until(lambda: group.row("job.items").get("size") == 1)
    first.kill()
    group.until(lambda: group.row("job.items").get("run") == "finished")
    start(SECOND_RUN, script="job").ends(says=("0 False True",))


def test_automatically_named_object_lives_while_any_process_runs(group: Group, start: Programs) -> None:
    """One process waits, while others come and go at intervals longer than a lease."""
    waiter = start(
        """
        items = queue.Queue()
        say(items.get(), items.get())
    """,
        script="job",
    )
    group.until_waiting("job.items", 1)
    start("items = queue.Queue(); items.put(1)", script="job").ends()
    start("items = queue.Queue(); items.put(2)", script="job").ends()
    waiter.ends(says=("1 2",))


def test_same_name_for_two_kinds_raises_object_mismatch(group: Group, start: Programs) -> None:
    program = start("""
        from dthreading.errors import ObjectMismatch
        kept = threading.Semaphore(3, name="x")
        kept.acquire()
        for make in (lambda: threading.Semaphore(0, name="x").acquire, lambda: threading.Lock(name="x").acquire,
                     lambda: queue.Queue(name="x").get_nowait):
            try:
                make()()
            except ObjectMismatch as error:
                assert isinstance(error, ValueError)
                say(error)
    """)
    said = program.hears()
    assert "Semaphore 'x'" in said
    assert "has value=3, not 0" in said, said
    for theirs in ("Lock()", "Queue()"):
        said = program.hears()
        assert "'x'" in said
        assert f"is a Semaphore(), not a {theirs}" in said, said
    program.ends()


def test_delete_wakes_waiters_and_frees_name(group: Group, start: Programs) -> None:
    """When an operator deletes an object, its waiters get an error and its name is free."""
    waiter = start(
        """
        from dthreading.errors import ObjectGone
        try:
            queue.Queue(name="stuck").get()
        except ObjectGone as error:
            say(error)
    """,
        script="waiter",
    )
    group.until_waiting("stuck", 1)
    start("say(threading.delete('stuck'), threading.delete('stuck'))", script="deleter").ends(says=("True False",))
    assert "'stuck'" in waiter.hears()
    waiter.ends()


def test_private_lock_that_is_made_after_the_first_call_is_warned_of(group, start):
    source = """
        with threading.Lock(name="first"):
            pass
        class Worker:
            def __init__(self):
                self.lock = threading.Lock()
        with Worker().lock:
            pass
    """
    start(source, script="workers").ends(complains="PrivateNameWarning")
