# SPDX-License-Identifier: Apache-2.0
"""Clients and replicas of the previous release and of this one share objects, and every release's data opens whole.

One program, the holder, leaves state in each kind of object and waits on some; a second one checks that state
and unblocks it. Both use the released API. The tests differ in which version the clients and the replicas run,
before and after.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.cluster import Cluster, UnixCluster
from tests.project.pages import program_of
from tests.system.busy_clients import Busy
from tests.system.programs import Program, Programs, end_embedded, temporary_home, unconfigured_environment
from tests.system.released import revisions
from tests.system.released.groups import group, typed, upgraded
from tests.system.released.revisions import ROOT

COMMON = """
    from fractions import Fraction
    from threading import Thread

    lock, rlock = threading.Lock(name="lock"), threading.RLock(name="rlock")
    semaphore, bounded = threading.Semaphore(3, name="semaphore"), threading.BoundedSemaphore(2, name="bounded")
    event, later = threading.Event(name="event"), threading.Event(name="later")
    barrier = threading.Barrier(2, name="barrier")
    condition = threading.Condition(name="condition")
    fifo, lifo = queue.Queue(name="fifo"), queue.LifoQueue(name="lifo")
    ordered, simple = queue.PriorityQueue(name="ordered"), queue.SimpleQueue(name="simple")
    full, undone = queue.Queue(1, name="full"), queue.Queue(name="undone", redeliver=True)
    ITEMS = ["text", 7, 2.5, None, (1, b"x"), {"a": [1, 2]}, Fraction(1, 3), 1 << 100, {5}]
"""

HOLDER = f"""{COMMON}
    lock.acquire(), rlock.acquire(), rlock.acquire(), semaphore.acquire(), bounded.acquire()
    event.set()
    for item in ITEMS:
        fifo.put(item), lifo.put(item), simple.put(item)
    for item in (3, "c"), (1, "a"), (2, "b"), (1, "a too"):
        ordered.put(item)
    full.put("first")
    undone.put("begun"), undone.put("not begun")
    assert undone.get() == "begun"
    heard = {{}}

    def hears(name, call):
        def run(): heard[name] = call()
        thread = Thread(target=run)
        thread.start()
        return thread

    def notified():
        with condition: return condition.wait()

    waiting = [
        hears("later", later.wait),
        hears("barrier", barrier.wait),
        hears("condition", notified),
        hears("full", lambda: full.put("second")),
        hears("join", undone.join),
    ]
    say("holds", lock.fence)
    assert told() == "finish"
    undone.task_done()
    for thread in waiting:
        thread.join()
    assert heard == {{"later": True, "barrier": 0, "condition": True, "full": None, "join": None}}, heard
    assert lock.locked() and lock.fence
    lock.release(), rlock.release(), rlock.release(), semaphore.release(), bounded.release()
    try:
        threading.Lock(name="nobody's").release()  # the other one may be the visitor's by now
    except RuntimeError as error:
        assert str(error) == "release unlocked lock"
    say("released")
"""

VISITOR = f"""{COMMON}
    assert not lock.acquire(blocking=False)
    assert not rlock.acquire(timeout=0.01)
    assert [semaphore.acquire(blocking=False) for _ in range(3)] == [True, True, False]
    assert [bounded.acquire(blocking=False) for _ in range(2)] == [True, False]
    semaphore.release(2), bounded.release()
    assert event.is_set() and not later.is_set()
    assert [fifo.get_nowait() for _ in ITEMS] == ITEMS
    assert [lifo.get_nowait() for _ in ITEMS] == ITEMS[::-1]
    assert [simple.get_nowait() for _ in ITEMS] == ITEMS
    for nothing in fifo, lifo, simple:
        try:
            nothing.get_nowait()
        except queue.Empty:
            pass
        else:
            raise AssertionError(nothing)
    assert [ordered.get() for _ in range(4)] == [(1, "a"), (1, "a too"), (2, "b"), (3, "c")]
    assert [full.get(), full.get()] == ["first", "second"]
    assert undone.get() == "not begun"
    undone.task_done()
    later.set()
    assert barrier.wait() == 1
    with condition:
        condition.notify()
    try:
        threading.Barrier(3, name="barrier").wait()
    except threading.ObjectMismatch:
        say("found")
    lock.acquire()
    say("holds", lock.fence)
    lock.release()
"""

WAITING = {"later": 1, "barrier": 1, "condition": 1, "full": 1, "undone": 1}
"""The number of waiters that the holder leaves in each object."""


def objects(cluster: Cluster) -> dict[str, dict[str, Any]]:
    """Return each object's contents, holders and waiters, by name."""
    return {each["name"]: each for each in cluster.leader().ask("locks")}


def has_all(now: Any, before: Any) -> bool:
    """Return whether `now` contains everything in `before`. It may contain more."""
    if isinstance(before, dict) and isinstance(now, dict):
        # Durations may have changed by now.
        told = before.keys() - {"for_s", "or_longer", "unserved_s", "stalled_s", "lease_left_s"}
        return all(key in now and has_all(now[key], before[key]) for key in told)
    if isinstance(before, list | tuple) and isinstance(now, list | tuple):
        return len(before) == len(now) and all(map(has_all, now, before))
    return bool(now == before)


def left_there(cluster: Cluster, programs: Programs) -> tuple[Program, int]:
    """Start the holder and wait until its state is set up. Return it and its lock's fence."""
    holder = programs(HOLDER, script="holder")
    fence = int(holder.hears().removeprefix("holds "))
    cluster.until(lambda: {name: row["waiting"] for name, row in objects(cluster).items() if row["waiting"]} == WAITING)
    return holder, fence


def taken_up(holder: Program, fence: int, programs: Programs) -> None:
    """Check that another program finds the holder's state, and that both finish."""
    visitor = programs(VISITOR, script="visitor")
    visitor.hears("found")
    holder.tell("finish")
    holder.ends(says=("released",), complains=None)
    assert all("no replica has answered" in line for line in holder.complaints().splitlines()), (
        "only the warnings of a slow start are allowed"
    )
    assert int(visitor.hears().removeprefix("holds ")) > fence
    visitor.ends()


@pytest.mark.parametrize("replicas", ["released", "today"])
def test_old_and_new_clients_share_objects(
    replicas: str, previous_release: Path, start: Callable[[Cluster, Path], Programs]
) -> None:
    """This runs on replicas of either version. Command output has the same form, whichever side is older."""
    tree, other = (previous_release, ROOT) if replicas == "released" else (ROOT, previous_release)
    with group(tree, memory=True) as cluster:
        holder, fence = left_there(cluster, start(cluster, other))
        for arguments in ("locks",), ("members", "list"):
            now, before = (json.loads(typed(cluster, each, *arguments, "--json")) for each in (ROOT, previous_release))
            before.pop("ticket", None)  # the old command prints a field of the protocol that it does not know
            assert has_all(now, before)
        taken_up(holder, fence, start(cluster, tree))


BUSY = """
    lock = threading.Lock(name="busy")
    for _ in range(150):
        with lock:
            pass
    say("busy")
    while True:
        with lock:
            pass
"""


def test_old_client_recalls_kept_lock(previous_release: Path, start: Callable[[Cluster, Path], Programs]) -> None:
    with group(ROOT, memory=True) as cluster:
        start(cluster, ROOT)(BUSY, DTHREADING_KEEP_LOCKS=None).hears("busy")
        cluster.until(lambda: objects(cluster)["busy"].get("kept"))
        visitor = start(cluster, previous_release)(
            'say(threading.Lock(name="busy").acquire()); told()', script="visitor"
        )
        visitor.hears("True")
        cluster.until(lambda: objects(cluster)["busy"]["waiting"] == 1)


SNAPSHOTS_OFTEN = """
import sys
from replicas.cli import main
try:
    from replicas.replica import snapshot_policy as snapshots
except ImportError:
    from replicas.replica import snapshots
snapshots.ENTRIES = 40
sys.exit(main())
"""
"""The released server, made to write a snapshot while the holder fills the objects instead of after 50 000 calls."""


def test_old_data_directory_is_fully_loaded(released: Path, start: Callable[[Cluster, Path], Programs]) -> None:
    """It is loaded from a snapshot and the later log.

    The group has one replica, so there is no other source. The holders and waiters are still there, and continue.
    """
    cluster = group(released, kind=UnixCluster)
    (replica,) = cluster.nodes
    (released / "snapshots_often.py").write_text(SNAPSHOTS_OFTEN)
    replica.program = "snapshots_often"
    with cluster:
        holder, fence = left_there(cluster, start(cluster, released))
        cluster.until(lambda: 0 < replica.ask("status")["snapshot"] < replica.ask("status")["applied"])
        before = objects(cluster)
        replica.kill()
        replica.program = "replicas.cli"
        cluster.terms.environment |= revisions.environment(ROOT)
        replica.start()
        assert has_all(objects(cluster), before)
        taken_up(holder, fence, start(cluster, ROOT))


def test_rolling_upgrade_keeps_objects_and_members(
    previous_release: Path, start: Callable[[Cluster, Path], Programs]
) -> None:
    """Programs use the group meanwhile. Its members had changed before, and are the same after a full restart."""
    with group(previous_release, 3) as cluster:
        learner = cluster.add_learner().listen()
        typed(cluster, previous_release, "members", "replace", cluster.nodes[0].address, learner.address)
        learner.wait_ready()
        cluster.nodes[0].wait()
        members = cluster.nodes[1:]
        listed = addresses(cluster, previous_release)
        holder, fence = left_there(cluster, start(cluster, previous_release))
        before = objects(cluster)
        cluster.terms.environment |= revisions.environment(ROOT)
        for node in members:
            assert node.stop() == 0
            node.start()
            assert has_all(objects(cluster), before)
        cluster.kill()
        for node in members:
            node.start(wait=False)
        for node in members:
            node.wait_ready()
        assert addresses(cluster, ROOT) == listed
        taken_up(holder, fence, start(cluster, ROOT))


@pytest.mark.deep
def test_rolling_upgrade_under_mixed_client_load_fails_no_call(previous_release: Path, tmp_path: Path) -> None:
    """No call fails, no two clients hold the same thing, and the combined history is linearizable."""
    with group(previous_release, 3) as cluster:
        versions = [revisions.environment(tree) for tree in (previous_release, ROOT)]
        busy = Busy(cluster, tmp_path, count=4, environments=versions)
        try:
            busy.go_on()
            for node in cluster.nodes:
                upgraded(cluster, node)
                busy.go_on()
            busy.end()
        finally:
            busy.close()


def test_operator_queries_and_forced_release_in_mixed_group(
    previous_release: Path, start: Callable[[Cluster, Path], Programs]
) -> None:
    """A released program says where it is, and loses a lock on old replicas as on current ones."""
    with group(previous_release, 3) as cluster:
        first, second, _ = cluster.nodes
        upgraded(cluster, first)
        upgraded(cluster, second)
        typed(cluster, ROOT, "members", "transfer-leader", first.address)
        program = """
            lock = threading.RLock(name="lock")
            lock.acquire(), lock.acquire()
            say("holds")
            assert told() == "release"
            try:
                lock.release(), lock.release()
            except RuntimeError as error:
                say(type(error).__name__)
        """
        holder = start(cluster, previous_release)(program)
        holder.hears("holds")
        assert "program.py:" in typed(cluster, ROOT, "why", "lock")
        assert [known["name"] for known in json.loads(typed(cluster, ROOT, "top", "--json"))["objects"]] == ["lock"]
        assert "took RLock 'lock'" in typed(cluster, ROOT, "release", "--force", "lock")
        holder.tell("release")
        holder.ends(says=("LockLost",), complains=None)

        def seen() -> list[tuple[int, str]]:
            return [(answer["applied"], answer["digest"]) for answer in (node.ask("status") for node in cluster.nodes)]

        cluster.until(lambda: len(set(seen())) == 1)


def addresses(cluster: Cluster, tree: Path) -> dict[int, str]:
    """Return the members' addresses by id, as that version lists them."""
    cluster.leader()
    answer = json.loads(typed(cluster, tree, "members", "list", "--json"))
    return {member["replica"]: member["address"] for member in answer["members"]}


EMBEDDED = """
    tasks = queue.Queue(name="tasks")
    say(tasks.get_nowait() if tasks.qsize() else "nothing")
    tasks.put(sys.argv[1])
"""


def test_embedded_group_upgrades_automatically(released: Path, tmp_path: Path) -> None:
    """Current programs find the group that a released program started, and later restart it on its data."""
    with temporary_home() as home:

        def run(tree: Path, item: str, says: str) -> None:
            with Programs(unconfigured_environment(home, DTHREADING_NAMESPACE="ours"), tmp_path) as programs:
                programs(EMBEDDED, item, **revisions.environment(tree)).ends(says=(says,))

        run(released, "released", says="nothing")
        run(ROOT, "today's", says="released")
        run(released, "released again", says="today's")
        end_embedded(home)
        run(ROOT, "", says="released again")


PAGES = (
    "README.md",
    *(
        f"docs/{name}.md"
        for name in ("data", "errors", "guarantees", "primitives", "queues", "reference", "swap", "testing")
    ),
    "docs/containers.md",
    "docs/harness.md",
)
"""The pages that have programs, in one release or another."""


def test_examples_from_released_docs_run(released: Path, tmp_path: Path) -> None:
    """Users who copied these examples have programs like them."""
    with group(ROOT, memory=True) as cluster:
        for page in (page for page in PAGES if (released / page).exists()):
            script = tmp_path / f"{Path(page).stem}_page.py"
            script.write_text(program_of(released / page))
            here = cluster.client_environment(DTHREADING_NAMESPACE=page, **revisions.environment(ROOT))
            subprocess.run([sys.executable, "-W", "error", script], cwd=tmp_path, env=here, check=True)
