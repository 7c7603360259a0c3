# SPDX-License-Identifier: Apache-2.0
"""The data directories, backups and databases of every release open whole, with no step by the operator.

A release only stores. Its replicas have ended before today's code starts, and so have its programs, or they stay
stopped so that their sessions last.
"""

import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from dthreading.wire.limits import COMMAND_BYTES_MAX
from dthreading.wire.versions import MACHINE_VERSION
from tests.cluster import Cluster, Node, UnixCluster
from tests.replicas.postgres import postgres
from tests.system.programs import Program, Programs, end_embedded, temporary_home, unconfigured_environment
from tests.system.released import revisions
from tests.system.released.groups import (
    group,
    releases_since,
    typed,
    wait_for_equal_states,
    wait_for_newest_machine_version,
)
from tests.system.released.holders import COMMON, HOLDER, TAKE_ITEMS, has_all, left_there, objects
from tests.system.released.revisions import ROOT
from tests.system.released.test_classes import SHOP, asked, opened

Start = Callable[[Cluster, Path], Programs]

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
"""The released server, made to write a snapshot while the programs fill the objects instead of after 50 000 calls."""

EVALUATES = """
    while True:
        say(eval(told()))
"""

LATER_FEATURES = [
    (
        "0.1.0",
        "counter.add(5), shop.order('a'), shop.order('bb')",
        "counter.value(), shop.all()[0]",
        "(5, ['0.25', '0.5'])",
    ),
    (
        "0.2.0",
        "queue.Queue(name='large').put(b'ab' * 5_000_000)",
        "queue.Queue(name='large').get_nowait() == b'ab' * 5_000_000",
        "True",
    ),
    (
        "0.3.0",
        "threading.Dict(name='dict').update(a=1, b=[2])",
        "dict(threading.Dict(name='dict'))",
        "{'a': 1, 'b': [2]}",
    ),
    ("0.3.0", "threading.List(name='list').extend('abc')", "list(threading.List(name='list'))", "['a', 'b', 'c']"),
    ("0.4.0", "threading.Set(name='set').add(7)", "set(threading.Set(name='set'))", "{7}"),
]
"""What the holder does not store: the first release that can, how it stores that, how it is read, and the result."""

HEIR = f"""{COMMON}
    assert lock.acquire(blocking=False) and lock.fence > int(sys.argv[1])
    assert rlock.acquire(blocking=False)
    assert [semaphore.acquire(blocking=False) for _ in range(4)] == [True, True, True, False]
    assert [bounded.acquire(blocking=False) for _ in range(3)] == [True, True, False]
    assert event.is_set() and not later.is_set()
    {TAKE_ITEMS}
    assert (full.get_nowait(), full.qsize()) == ("first", 0)
    assert (undone.get_nowait(), undone.get_nowait(), undone.qsize()) == ("begun", "not begun", 0)
    undone.task_done(), undone.task_done(), undone.join()
    say("found")
"""
"""Checks what the holder has left, once its session has ended."""


def features_of(release: str) -> list[tuple[str, str, str, str]]:
    return [feature for feature in LATER_FEATURES if release in revisions.since(feature[0])]


def has_classes(release: str) -> bool:
    return release in revisions.since("0.1.0")


def with_snapshots(cluster: Cluster, released: Path) -> Cluster:
    """Make the replicas run that release, and write snapshots often."""
    cluster.terms.environment |= revisions.environment(released)
    (released / "snapshots_often.py").write_text(SNAPSHOTS_OFTEN)
    for node in cluster.nodes:
        node.program = "snapshots_often"
    return cluster


def start_todays(cluster: Cluster, *nodes: Node) -> None:
    cluster.terms.environment |= revisions.environment(ROOT)
    for node in nodes:
        node.program = "replicas.cli"
    cluster.start(*nodes)


def open_objects(cluster: Cluster, release: str, released: Path, programs: Programs) -> Program:
    """Start a program that evaluates expressions, with the objects of classes if the release has any."""
    return opened(cluster, released, programs) if has_classes(release) else programs(EVALUATES)


def store(cluster: Cluster, release: str, released: Path, programs: Programs) -> int:
    """Fill all kinds of objects, in a snapshot and in the later log. Return the fence of the lock that stays held."""
    program = open_objects(cluster, release, released, programs)
    for _, stores, _, _ in features_of(release):
        asked(program, stores)
    holder, fence = left_there(cluster, programs)

    def has_log_after_snapshot() -> bool:
        asked(program, "threading.Event(name='event').set()")
        status = cluster.leader().ask("status")
        return bool(0 < status["snapshot"] < status["applied"])

    cluster.until(has_log_after_snapshot)
    holder.stop()
    program.stop()
    return fence


def check_stored(release: str, fence: int, programs: Programs) -> None:
    """Check with today's programs what was stored by programs whose sessions have ended."""
    heir = programs(HEIR, str(fence), script="heir")
    if features := features_of(release):
        program = programs(SHOP, script="shop")
        for _, _, reads, result in features:
            assert asked(program, reads) == result
        assert asked(program, "shop.order('ccc') and shop.take(), counter.add()") == "('a', 6)"
    heir.ends(says=("found",), complains=None)


def check_crashed_group_opens(cluster: Cluster, release: str, released: Path, start: Start) -> None:
    """The holders and waiters are still there, until their sessions end."""
    fence = store(cluster, release, released, start(cluster, released))
    before = objects(cluster)
    cluster.kill()
    start_todays(cluster, *cluster.nodes)
    wait_for_newest_machine_version(cluster)
    now = objects(cluster)
    for name, row in before.items():
        if "class" in row and "used_by" not in row:  # the first releases listed an object's users as its holders
            row["used_by"] = row.pop("holders")
        assert has_all(now[name], row), f"{now[name]} was {row}"
    (holder,) = before["lock"]["holders"]
    assert cluster.leader().ask("end", holder["session"], "its program has ended")
    check_stored(release, fence, start(cluster, ROOT))


@releases_since()
def test_data_directory_opens_whole(release: str, released: Path, start: Start) -> None:
    """The group has one replica, so there is no other source."""
    with with_snapshots(UnixCluster(1), released) as cluster:
        check_crashed_group_opens(cluster, release, released, start)


@pytest.mark.skipif(postgres.programs() is None, reason="PostgreSQL is not installed")
@releases_since("0.2.0")
def test_database_opens_whole(release: str, unpacked: Callable[[str], Path], start: Start) -> None:
    """The release runs on this interpreter, for which the database's driver is installed."""
    released = unpacked(revisions.RELEASES[release])
    with postgres.Postgres() as database, with_snapshots(postgres.Servers(database.url, 1), released) as cluster:
        check_crashed_group_opens(cluster, release, released, start)


@releases_since("0.1.0")
def test_backup_opens_whole(release: str, released: Path, start: Start, tmp_path: Path) -> None:
    with with_snapshots(UnixCluster(1), released) as cluster, start(cluster, released) as programs:
        fence = store(cluster, release, released, programs)
        typed(cluster, released, "backup", str(tmp_path / "backup"))
    restored = group(ROOT)
    (node,) = restored.nodes
    options = ["--restore", tmp_path / "backup", "--data-dir", node.data, "--listen", node.address]
    subprocess.run([sys.executable, "-m", "replicas.cli", *options], env=restored.terms.environment, check=True)
    with restored:
        wait_for_newest_machine_version(restored)
        check_stored(release, fence, start(restored, ROOT))


ENDS_HOLDER = """
    from dthreading._client.discovery.admin_client import ask_any
    from dthreading._client.settings import config

    assert threading.Event(name="event").is_set()
    for row in ask_any(config.current(), "locks", ()):
        for holder in row["holders"]:
            ask_any(config.current(), "end", (holder["session"], "its program has ended"))
    say(ask_any(config.current(), "status", ())["group_machine_version"])
"""
"""Saves the wait for the holder's lease, and says the group's machine version."""


@releases_since()
def test_embedded_group_opens_whole(release: str, released: Path, tmp_path: Path) -> None:
    """It goes on to the newest machine version."""
    with temporary_home() as home:
        environment = unconfigured_environment(home, DTHREADING_NAMESPACE="ours", DTHREADING_LEASE="120")
        with Programs(environment | revisions.environment(released), tmp_path) as programs:
            holder = programs(HOLDER, script="holder")
            fence = int(holder.hears().removeprefix("holds "))
            program = programs(SHOP if has_classes(release) else EVALUATES, script="shop")
            for _, stores, _, _ in features_of(release):
                asked(program, stores)
            holder.stop()
            program.stop()
            end_embedded(home, signal.SIGKILL)
            programs.environment |= revisions.environment(ROOT)
            programs(ENDS_HOLDER).ends(says=(str(MACHINE_VERSION),), complains=None)
            check_stored(release, fence, programs)


def check_uneven_logs_open(release: str, released: Path, start: Start, late: str, ballast: int = 0) -> None:
    """Stop three replicas at different places, and start today's code on two of them, and then on the `late` one.

    Only two have the last acknowledged item, and they may not know that it is chosen. The leader alone has one more.
    `ballast` is the number of random bytes that the state has besides.
    """
    with with_snapshots(UnixCluster(3), released) as cluster:
        programs = start(cluster, released)
        program = open_objects(cluster, release, released, programs)
        counts = "counter.add()" if has_classes(release) else "None"
        for _ in range(ballast // 500_000):
            asked(program, "queue.Queue(name='ballast').put(os.urandom(500_000))")

        def put(numbers: range) -> None:
            asked(program, f"[({counts}, queue.Queue(name='numbers').put(number)) for number in {numbers}]")

        put(range(30))
        leader = cluster.leader()
        next(node for node in cluster.nodes if node is not leader).kill()
        put(range(30, 60))
        leader = cluster.leader()
        (second,) = (node for node in cluster.nodes if node.running and node is not leader)
        second.kill()
        program.tell("say('puts') or queue.Queue(name='numbers').put(60)")
        program.hears("puts")
        cluster.until(lambda: (status := leader.ask("status"))["pending"] or status["role"] != "leader")
        leader.kill()
        programs.close()

        last = leader if late == "leader" else second
        start_todays(cluster, *(node for node in cluster.nodes if node is not last))
        new = start(cluster, ROOT)(SHOP if has_classes(release) else EVALUATES, script="shop")
        asked(new, "queue.Queue(name='numbers').put('new')")
        start_todays(cluster, last)
        wait_for_newest_machine_version(cluster)
        wait_for_equal_states(cluster)
        typed(cluster, ROOT, "members", "transfer-leader", *([] if cluster.leader() is last else [last.address]))
        items = asked(new, "[jobs.get_nowait() for jobs in [queue.Queue(name='numbers')] for _ in range(jobs.qsize())]")
        assert items in {str([*range(60), "new"]), str([*range(61), "new"])}
        assert asked(new, "queue.Queue(name='ballast').qsize()") == str(ballast // 500_000)
        if has_classes(release):
            assert asked(new, "counter.add()") == "61"


@releases_since()
def test_replicas_whose_logs_end_at_different_places_keep_each_item_once(
    release: str, released: Path, start: Start
) -> None:
    check_uneven_logs_open(release, released, start, late="leader")


@pytest.mark.deep
@pytest.mark.parametrize("release", ["0.1.0", "0.3.0", "0.13.0"])
def test_former_leader_with_an_unchosen_entry_converts_the_group(release: str, released: Path, start: Start) -> None:
    check_uneven_logs_open(release, released, start, late="follower")


@pytest.mark.deep
@pytest.mark.parametrize("release", ["0.1.0"])
def test_replicas_that_ran_classes_themselves_agree_on_a_state_that_exceeds_one_entry(
    release: str, released: Path, start: Start
) -> None:
    check_uneven_logs_open(release, released, start, late="leader", ballast=COMMAND_BYTES_MAX + 1_000_000)
