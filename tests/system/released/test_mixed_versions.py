# SPDX-License-Identifier: Apache-2.0
"""Clients and replicas of the previous release and of this one share objects, also during a rolling upgrade."""

import json
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from dthreading.wire.versions import OLDEST_SERVED
from tests.cluster import Cluster
from tests.project.pages import program_of
from tests.system.busy_clients import Busy
from tests.system.programs import Program, Programs
from tests.system.released import revisions
from tests.system.released.groups import (
    group,
    machine_versions,
    restarted,
    typed,
    upgraded,
    wait_for_equal_states,
    wait_for_newest_machine_version,
)
from tests.system.released.holders import has_all, left_there, objects, taken_up
from tests.system.released.revisions import ROOT


@pytest.mark.parametrize("replicas", ["released", "today"])
def test_old_and_new_clients_share_objects(
    replicas: str, previous_release: Path, start: Callable[[Cluster, Path], Programs]
) -> None:
    """This runs on replicas of either version. Command output has the same form, whichever side is older."""
    tree, other = (previous_release, ROOT) if replicas == "released" else (ROOT, previous_release)
    with group(tree, memory=True) as cluster:
        if tree == ROOT:
            wait_for_newest_machine_version(cluster)
        holder, fence = left_there(cluster, start(cluster, other))
        for arguments in ("locks",), ("members", "list"):
            now, before = (json.loads(typed(cluster, each, *arguments, "--json")) for each in (ROOT, previous_release))
            assert has_all(now, before), f"{now} was {before}"
        taken_up(holder, fence, start(cluster, tree))


HOLDS = """
    with threading.Lock(name="held"):
        say("holds")
        told()
        say(threading.Lock(name="other").acquire())
"""


def test_new_holder_resumes_its_session_on_old_replica(
    previous_release: Path, start: Callable[[Cluster, Path], Programs]
) -> None:
    """A session that was granted a fence shows it when it resumes, but only to a replica that knows that message."""
    with group(previous_release) as cluster:
        holder = start(cluster, ROOT)(HOLDS)
        holder.hears("holds")
        restarted(cluster, cluster.nodes[0], previous_release)
        holder.tell()
        holder.ends(says=("True",), complains=None)  # it reports a slow restart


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


COUNTS = """
    import select
    from dthreading.objects import named, ready

    lock, totals = threading.Lock(name="guard"), threading.Dict(name="totals")
    numbers, counter = queue.Queue(name=sys.argv[1]), named("counter", ready.Counter)
    rounds = 0
    while (line := told()) == "go":
        say(rounds)
        while not select.select([sys.stdin], [], [], 0.02)[0]:
            with lock:
                totals["rounds"] = totals.get("rounds", 0) + 1
            counter.add()
            numbers.put(rounds)
            rounds += 1
    assert [numbers.get_nowait() for _ in range(numbers.qsize())] == list(range(rounds))
    say(rounds)
    told()
    say(totals["rounds"], counter.value())
"""


def rounds_of(counter: Program, line: str = "go") -> int:
    counter.tell(line)
    return int(counter.hears())


@pytest.mark.deep
def test_rolling_upgrade_and_rollback_under_load_count_each_call_once(
    previous_release: Path, start: Callable[[Cluster, Path], Programs], tmp_path: Path
) -> None:
    """Clients of both releases call all the time. No call fails, and the combined history is linearizable."""
    trees = previous_release, ROOT
    with (
        group(previous_release, 3) as cluster,
        closing(Busy(cluster, tmp_path, count=2, environments=[*map(revisions.environment, trees)])) as busy,
    ):
        typed(cluster, previous_release, "objects", "add", "dthreading.objects.ready:Counter")
        counters = [start(cluster, tree)(COUNTS, f"numbers {number}") for number, tree in enumerate(trees)]

        def go_on() -> None:
            for counter in counters:
                goal = rounds_of(counter) + 3
                while rounds_of(counter) < goal:
                    busy.go_on(1)

        first, second, _ = cluster.nodes
        for tree in ROOT, previous_release:
            for node in first, second:
                go_on()
                restarted(cluster, node, tree)
            if cluster.wait_until_ready() is not first:
                typed(cluster, tree, "members", "transfer-leader", first.address)
            typed(cluster, tree, "backup", str(tmp_path / "backup"))  # the next release starts from this snapshot
            go_on()
            assert machine_versions(cluster) == {OLDEST_SERVED}
        for node in cluster.nodes:
            upgraded(cluster, node)
            go_on()
        wait_for_newest_machine_version(cluster)
        go_on()
        busy.end()
        total = sum(rounds_of(counter, "end") for counter in counters)
        for counter in counters:
            counter.tell()
            counter.ends(says=(f"{total} {total}",), complains=None)
        wait_for_equal_states(cluster)

        with pytest.raises(RuntimeError, match="ended with code 2"):
            restarted(cluster, first, previous_release)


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
        wait_for_equal_states(cluster)


def addresses(cluster: Cluster, tree: Path) -> dict[int, str]:
    """Return the members' addresses by id, as that version lists them."""
    cluster.leader()
    answer = json.loads(typed(cluster, tree, "members", "list", "--json"))
    return {member["replica"]: member["address"] for member in answer["members"]}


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


def test_examples_from_released_docs_run(previous_release: Path, tmp_path: Path) -> None:
    """Users who copied these examples have programs like them."""
    with group(ROOT, memory=True) as cluster:
        for page in (page for page in PAGES if (previous_release / page).exists()):
            script = tmp_path / f"{Path(page).stem}_page.py"
            script.write_text(program_of(previous_release / page))
            here = cluster.client_environment(DTHREADING_NAMESPACE=page, **revisions.environment(ROOT))
            subprocess.run([sys.executable, "-W", "error", script], cwd=tmp_path, env=here, check=True)
