# SPDX-License-Identifier: Apache-2.0
"""Today's code reads every release's pickled locks and queues, errors, items and histories.

The previous release also reads today's.
"""

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import dthreading
from dthreading.wire import pickles
from tests.cluster import Cluster, UnixCluster
from tests.system.programs import Program, Programs
from tests.system.released import pickled_names, revisions
from tests.system.released.groups import group, releases_since, upgraded
from tests.system.released.revisions import ROOT

WRITER = """
    import gc, os, pickle
    from pathlib import Path
    from dthreading import errors
    from dthreading.testing.history import History
    from dthreading.wire.values import encode_item

    def made(**name):
        every = {
            "lock": threading.Lock, "rlock": threading.RLock, "condition": threading.Condition,
            "semaphore": lambda **name: threading.Semaphore(2, **name),
            "bounded": lambda **name: threading.BoundedSemaphore(2, **name),
            "event": threading.Event, "barrier": lambda **name: threading.Barrier(5, **name),
            "fifo": queue.Queue, "lifo": queue.LifoQueue, "simple": queue.SimpleQueue,
            "ordered": lambda **name: queue.PriorityQueue(key=len, **name),
        }
        found = {kind: make(**{key: f"{value} {kind}" for key, value in name.items()}) for kind, make in every.items()}
        for each in "lock", "rlock", "condition", "semaphore", "bounded":
            found[each].acquire()
        found["event"].set()
        for each in "fifo", "lifo", "simple", "ordered":
            found[each].put("longer"), found[each].put("long")
        return found

    every = {"named": made(name="one"), "private": made()}
    Path("proxies").write_bytes(pickle.dumps(every))

    raised = [getattr(errors, name) for name in errors.__all__ if isinstance(getattr(errors, name), type)]
    raised = [error for error in raised if error.__name__ in os.environ["BOTH_KNOW"].split()]
    raised = [error("a sentence") for error in raised]
    raised += [errors.TasksLost("a sentence", 3), errors.ItemUnreadable("a sentence", b"payload")]
    Path("errors").write_bytes(pickle.dumps(raised))

    items = [None, 1 << 70, ("a", b"b", 2.5, [True]), {1: {"two"}}, queue.Empty]
    Path("items").write_bytes(pickle.dumps([encode_item(item) for item in items]))

    history = History()
    lock = history.watch(threading.Lock(name="watched"))
    lock.acquire(), lock.release()
    Path("history").write_text(history.to_json())
    del history, lock
    gc.collect()  # in release 0.10.0, a History that lives until the exit may print an error
    say([(type(error).__name__, error.args, vars(error)) for error in raised])  # last, since the reader then starts
    told()
"""

READER = """
    import pickle
    from pathlib import Path
    from dthreading.testing.history import History
    from dthreading.wire.values import decode_item

    raised = pickle.loads(Path("errors").read_bytes())
    say([(type(error).__name__, error.args, vars(error)) for error in raised])
    items = [decode_item(item) for item in pickle.loads(Path("items").read_bytes())]
    assert items == [None, 1 << 70, ("a", b"b", 2.5, [True]), {1: {"two"}}, queue.Empty]
    history = History.from_json(Path("history").read_text())
    assert len(history.calls) == 2
    history.check()

    for way, found in pickle.loads(Path("proxies").read_bytes()).items():
        for each in "lock", "rlock", "condition":
            assert not found[each].acquire(blocking=False), (way, each)
        for each in "semaphore", "bounded":
            assert [found[each].acquire(blocking=False) for _ in range(2)] == [True, False], (way, each)
        assert found["event"].is_set(), way
        assert found["barrier"].parties == 5, way
        assert [found["fifo"].get(), found["fifo"].get()] == ["longer", "long"], way
        assert [found["simple"].get(), found["simple"].get()] == ["longer", "long"], way
        assert [found["lifo"].get(), found["lifo"].get()] == ["long", "longer"], way
        found["ordered"].put("l")
        assert [found["ordered"].get() for _ in range(3)] == ["l", "long", "longer"], way
    say("all is there")
"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with UnixCluster(1, memory=True) as one:
        yield one


SETTINGS = {"DTHREADING_NAMESPACE": "pickles", "DTHREADING_LEASE": "120", "DTHREADING_NAMING": "auto"}
"""With that naming, the writer's unnamed objects are private."""


def start_writer(programs: Programs, tree: Path, released: Path) -> Program:
    errors = re.findall(r'^    "(\w+)",$', (released / "dthreading" / "errors.py").read_text(), re.MULTILINE)
    return programs(WRITER, script="writer", BOTH_KNOW=" ".join(errors), **revisions.environment(tree))


@releases_since()
def test_stored_pickles_are_readable(released: Path, tmp_path: Path) -> None:
    """A pickled lock, named or private, is the same lock after the upgrade, and likewise for the other types."""
    with (
        group(released, kind=UnixCluster) as cluster,
        Programs(cluster.client_environment(**SETTINGS), tmp_path) as programs,
    ):
        writer = start_writer(programs, released, released)
        raised = writer.hears()
        writer.stop()  # so that its session lasts
        upgraded(cluster, cluster.nodes[0])
        programs(READER, script="reader", **revisions.environment(ROOT)).ends(says=(raised, "all is there"))


def test_previous_release_reads_todays_pickles(previous_release: Path, cluster: Cluster, tmp_path: Path) -> None:
    with Programs(cluster.client_environment(**SETTINGS), tmp_path) as programs:
        writer = start_writer(programs, ROOT, previous_release)
        raised = writer.hears()
        programs(READER, script="reader", **revisions.environment(previous_release)).ends(says=(raised, "all is there"))
        writer.tell()
        writer.ends()


FIND = """
import pickle, sys
module, *names = sys.argv[1:]
for name in names:
    assert callable(pickle.loads(f"\\x80\\x04c{module}\\n{name}\\n.".encode("latin-1"))), name
"""


@pytest.mark.parametrize("module", pickled_names.BY_MODULE)
def test_names_in_stored_pickles_are_found(module: str) -> None:
    """The process is new, since loading a pickle may be its first use of dthreading."""
    command = [sys.executable, "-c", FIND, module, *pickled_names.BY_MODULE[module].split()]
    subprocess.run(command, env=revisions.environment(ROOT), check=True)


@pytest.mark.parametrize("place", sorted(pickled_names.FORMER_NAMES))
def test_stored_item_finds_a_name_whose_module_is_gone(place: str) -> None:
    module, name = place.split(":")
    assert pickles.load(f"c{module}\n{name}\n.".encode()) is getattr(dthreading, name)


@pytest.mark.parametrize("place", sorted(pickled_names.MOVED_SINCE_0_15_0))
def test_stored_item_finds_a_function_or_exception_that_has_moved(place: str) -> None:
    """A program may have stored the exception, or an executor's worker of that release may report it."""
    module, name = place.split(":")
    assert pickles.load(f"c{module}\n{name}\n.".encode()).__name__ == name


MANAGER_WRITER = """
    import pickle
    from pathlib import Path

    manager = threading.Manager()
    locks = [manager.Lock(), manager.RLock(), manager.Condition(), manager.Condition(manager.Lock())]
    jobs, value = manager.Queue(), manager.Value("i", 1)
    locks.append(value.get_lock())
    for lock in locks:
        lock.acquire()
    jobs.put("job")
    data = manager.dict(a=1), manager.list([1]), manager.Array("i", [1]), manager.Namespace(a=1)
    Path("proxies").write_bytes(pickle.dumps((locks, jobs, value, data)))
    say("written")
    told()
"""

MANAGER_READER = """
    import pickle
    from pathlib import Path

    locks, jobs, value, (mapping, sequence, array, namespace) = pickle.loads(Path("proxies").read_bytes())
    assert not any(lock.acquire(blocking=False) for lock in locks)
    assert [value.value, mapping["a"], sequence[0], array[0], namespace.a] == [1] * 5
    say(jobs.get())
"""


@pytest.mark.parametrize("writes", ["released", "today"])
def test_objects_of_manager_are_readable_by_adjacent_release(
    writes: str, previous_release: Path, cluster: Cluster, tmp_path: Path
) -> None:
    writer, reader = (previous_release, ROOT) if writes == "released" else (ROOT, previous_release)
    with Programs(cluster.client_environment(), tmp_path) as programs:
        first = programs(MANAGER_WRITER, script="writer", **revisions.environment(writer))
        assert first.hears() == "written"
        programs(MANAGER_READER, script="reader", **revisions.environment(reader)).ends(says=("job",))
        first.tell()
        first.ends()
