# SPDX-License-Identifier: Apache-2.0
"""Children of the fork server, with which `multiprocessing` starts processes by default on Linux."""

import textwrap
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
        from dthreading._client.settings import runner_detection as runner_process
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


# --- the group and the namespace

CHILDREN_OF_A_HOLDER = """
import multiprocessing
from concurrent.futures import ProcessPoolExecutor
from multiprocessing.managers import BaseManager
HOME = os.path.dirname(__file__)
lock = threading.Lock(name="export")
{at_import}
def takes_lock():
    with threading.Lock(name="ready"):  # so that the next call does not wait for a connection
        return lock.acquire(False)
def exit_with_answer():
    sys.exit(takes_lock())
class Rival:
    takes_lock = staticmethod(takes_lock)
class Manager(BaseManager):
    pass
Manager.register("Rival", Rival)
if __name__ == "__main__":
    multiprocessing.set_start_method("{method}")
    {at_start}
    first = multiprocessing.Process(target=int)  # starts the fork server
    first.start()
    first.join()
    {before_use}
    with lock:
        {after_use}
        child = multiprocessing.Process(target=exit_with_answer)
        child.start()
        child.join()
        say(bool(child.exitcode))
        if {all_kinds}:
            with multiprocessing.Pool(1) as pool, ProcessPoolExecutor(1) as executor, Manager() as manager:
                say(pool.apply(takes_lock), executor.submit(takes_lock).result(), manager.Rival().takes_lock())
"""

SET_NAMESPACE = 'os.environ["DTHREADING_NAMESPACE"] = "billing"'
SET_HOME = 'os.environ["HOME"] = HOME + "/other"'
SET_STATE_HOME = 'os.environ["XDG_STATE_HOME"] = HOME + "/state"'
WRITE_FILE = (
    'os.makedirs(folder := HOME + "/.config/dthreading"); '
    """print('namespace = "billing"', file=open(folder + "/client.toml", "w"), flush=True)"""
)
USE = "lock.locked()"

CHANGES = {
    "variable_set": {"before_use": SET_NAMESPACE},
    "variable_removed": {"at_start": SET_NAMESPACE, "before_use": 'del os.environ["DTHREADING_NAMESPACE"]'},
    "home": {"before_use": SET_HOME},
    "state_home_removed": {"at_start": SET_STATE_HOME, "before_use": 'del os.environ["XDG_STATE_HOME"]'},
    "no_preload": {"at_start": "multiprocessing.set_forkserver_preload([])", "before_use": SET_STATE_HOME},
    "configured_twice": {
        "at_import": 'threading.configure(namespace="default")',
        "before_use": 'threading.configure(namespace="billing")',
    },
    "variable_after_use": {"after_use": SET_NAMESPACE},
    "home_after_use": {"after_use": SET_HOME, "method": "spawn"},
    "file_after_use": {"after_use": WRITE_FILE},
    "variable_after_use_at_import": {"at_import": USE, "at_start": SET_NAMESPACE},
    "home_after_use_at_import": {"at_import": USE, "at_start": SET_HOME},
    "spawned_after_use_at_import": {"at_import": USE, "at_start": f"{SET_HOME}; {SET_NAMESPACE}", "method": "spawn"},
}


@pytest.mark.parametrize("change", CHANGES)
def test_child_uses_its_parents_group_and_namespace(start: Programs, change: str) -> None:
    """No child gets the lock that its parent holds, whenever the parent has changed its settings."""
    all_kinds = change == "variable_set"
    steps = dict.fromkeys(["at_import", "at_start", "before_use", "after_use"], "") | {"method": "forkserver"}
    program = start(CHILDREN_OF_A_HOLDER.format(all_kinds=all_kinds, **steps | CHANGES[change]))
    program.ends(says=("False", "False False False") if all_kinds else ("False",))


def test_parent_that_has_only_imported_the_package_hands_down_its_variables(start: Programs) -> None:
    """`multiprocessing` is imported later than dthreading, as `concurrent.futures` does it."""
    (start.folder / "bare.py").write_text(
        "import concurrent.futures, os\n"
        "import dthreading\n"
        "if __name__ == '__main__':\n"
        "    for name in 'first', 'second':\n"
        "        os.environ['DTHREADING_NAMESPACE'] = name\n"
        "        with concurrent.futures.ProcessPoolExecutor(1) as pool:\n"
        "            print(pool.submit(os.getenv, 'DTHREADING_NAMESPACE').result())\n"
    )
    start.run(["bare.py"]).ends(says=("first", "second"))


def test_child_may_choose_another_namespace_for_itself(start: Programs) -> None:
    program = start(
        """
        import multiprocessing
        def takes_lock():
            threading.configure(namespace="own")
            return threading.Lock(name="export").acquire(timeout=60)
        if __name__ == "__main__":
            with threading.Lock(name="export"), multiprocessing.get_context("forkserver").Pool(1) as pool:
                say(pool.apply(takes_lock))
        """
    )
    program.ends(says=("True",))


def test_library_that_uses_its_lock_at_import_is_in_the_scripts_project(start: Programs) -> None:
    """While a child imports the script, `__main__` has no file, and the working folder is not the script's project."""
    library = start.folder / "site-packages"
    library.mkdir()
    (library / "ledger.py").write_text("import dthreading\nlock = dthreading.Lock(name='ledger')\nlock.locked()")
    (start.folder / "shop").mkdir()
    (start.folder / "shop" / "pyproject.toml").touch()
    (start.folder / "shop" / "main.py").write_text(
        "import multiprocessing, ledger\n"
        "def is_locked():\n"
        "    return ledger.lock.locked()\n"
        "if __name__ == '__main__':\n"
        "    with ledger.lock, multiprocessing.get_context('forkserver').Pool(1) as pool:\n"
        "        print(pool.apply(is_locked))\n"
    )
    start.run(["shop/main.py"], PYTHONPATH=library).ends(says=("True",))


# --- private objects

TWO_WORKERS = """
import multiprocessing, pickle
from dthreading.objects import private
from dthreading.objects.ready import Claim
{at_import}
def work(parent):
    parent.send(use())
    parent.recv()  # keeps its holds and objects while the next worker runs
if __name__ == "__main__":
    context, pipes = multiprocessing.get_context("forkserver"), []
    try:
        for _ in range(2):
            ours, theirs = context.Pipe()
            context.Process(target=work, args=(theirs,)).start()
            theirs.close()
            say(*ours.recv())
            pipes.append(ours)
    finally:
        for ours in pipes:
            ours.send("end")
"""


def expect_of_both_workers(start: Programs, at_import: str, expected: str) -> None:
    start(TWO_WORKERS.format(at_import=textwrap.dedent(at_import))).ends(says=(expected, expected))


@pytest.mark.parametrize("is_moved", [False, True], ids=["local", "moved_in_each_worker"])
def test_each_worker_has_its_own_copy_of_private_objects(start: Programs, *, is_moved: bool) -> None:
    at_import = f"""
        jobs, stop = queue.Queue(private=True), threading.Event(private=True)
        lock, permits = threading.Lock(private=True), threading.Semaphore(2, private=True)
        condition = threading.Condition(private=True)
        jobs.put("imported")
        permits.acquire()
        def use():
            if {is_moved}:
                pickle.dumps([jobs, stop, lock, permits, condition])
            seen = [jobs.get(), jobs.qsize(), stop.is_set(), lock.acquire(False), condition.acquire(False)]
            jobs.put("own")
            stop.set()
            return *seen, permits.acquire(False), permits.acquire(False)
    """
    expect_of_both_workers(start, at_import, "imported 0 False True True True False")
    assert (start.folder / ".local").exists() == is_moved, "only a move needs the embedded group"


def test_each_worker_has_its_own_private_objects_in_the_group(start: Programs) -> None:
    """The fork server has not used them, so it needs no thread."""
    at_import = """
        count, names = threading.Value("i", 5, private=True), threading.List(["first"], private=True)
        jobs, claim = queue.Queue(private=True, redeliver=True), private(Claim)
        def use():
            count.value += 1
            names.append("own")
            jobs.put("own")
            threads = len(os.listdir(f"/proc/{os.getppid()}/task"))
            is_claimed = claim.take(60) is not None
            return count.value, count.get_lock().acquire(False), list(names), jobs.qsize(), is_claimed, threads
    """
    expect_of_both_workers(start, at_import, "6 True ['first', 'own'] 1 True 1")


def test_private_containers_that_the_import_has_changed_are_copied(start: Programs) -> None:
    at_import = """
        prices, names = threading.Dict(private=True), threading.List(private=True)
        emptied = threading.Set({"initial"}, private=True)
        prices["tea"] = 3
        names.extend(["a", "b"])
        emptied.clear()
        def use():
            prices["tea"] += 1
            names.append("own")
            return dict(prices), list(names), len(emptied)
    """
    expect_of_both_workers(start, at_import, "{'tea': 4} ['a', 'b', 'own'] 0")


def test_private_object_whose_state_cannot_be_copied_is_refused(start: Programs) -> None:
    at_import = """
        jobs = queue.Queue(private=True, redeliver=True)
        jobs.put("imported")
        def error():
            try:
                jobs.qsize()
            except TypeError as error:
                return "make it in the child" in str(error)
        def use():
            return error(), error()
    """
    expect_of_both_workers(start, at_import, "True True")


def test_private_container_of_private_objects_is_refused(start: Programs) -> None:
    """Its copies would all refer to the fork server's inner objects, so the workers would share those."""
    at_import = """
        initial = threading.Dict({"names": threading.List(private=True)}, private=True)
        changed = threading.List(private=True)
        changed.append(queue.Queue(private=True))
        of_named = threading.List([threading.List(["shared"], name="names")], private=True)
        def error(container):
            try:
                len(container)
            except TypeError as error:
                return "make it in the child" in str(error)
        def use():
            return error(initial), error(changed), list(of_named[0])
    """
    expect_of_both_workers(start, at_import, "True True ['shared']")


def test_worker_that_forks_shares_its_private_objects(start: Programs) -> None:
    at_import = """
        import warnings
        warnings.simplefilter("ignore", DeprecationWarning)
        results = queue.Queue(private=True)
        def use():
            child = multiprocessing.get_context("fork").Process(target=results.put, args=["grandchild's"])
            child.start()
            child.join()
            return results.qsize(), results.get()
    """
    expect_of_both_workers(start, at_import, "1 grandchild's")
