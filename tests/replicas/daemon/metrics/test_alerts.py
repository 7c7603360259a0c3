# SPDX-License-Identifier: Apache-2.0
"""The shipped alerts detect a group's faults from its metrics alone."""

import re
import signal
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from dthreading.commands.manage.object_changes import signature
from dthreading.testing import slow_disk
from dthreading.wire.messages import Call, Close, Keepalive, Reply, Status, Wait, Waits
from replicas.daemon.metrics.readings import METRICS, PREFIX
from replicas.storage.disk import LOCK_NAME
from tests.cluster import ROOT, Cluster, Node
from tests.command_runner import run
from tests.raw_client import Raw
from tests.replicas.daemon.metrics.promql import Looks, Vector, scrape

RULES = yaml.safe_load((ROOT / "deploy" / "alerts.yaml").read_text())["groups"][0]["rules"]
ALERTS = {rule["alert"]: rule["expr"] for rule in RULES if not rule["alert"].endswith(("Away", "LostEntries"))}
"""Without the alerts on absent series, which need a real Prometheus: see tests/system/deploy."""
WAIT_S = 60.0
LONG_MS = 600_000
"""A lease that outlives the test."""
SLOW_S = 0.3
SHORT_MS = 6000
"""A lease that expires during the test. Half of it is long enough to be observed on a busy machine."""


class Watched:
    """A group that is observed only through its metrics."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.seen: dict[str, Vector] = {}
        """All samples that were ever scraped."""

    def slow_down(self, seconds: float) -> None:
        """Adds this delay to each write to a disk."""
        for node in self.cluster.nodes:
            slow_disk.set_delay(node.data, seconds)

    def urls(self) -> list[str]:
        nodes = [node for node in self.cluster.nodes if node.running and not stopped(node)]
        return [re.findall(r"metrics at (\S+)/metrics", node.log_text())[-1] for node in nodes]

    def look(self) -> dict[str, Vector]:
        found = scrape(*self.urls())
        for name, samples in found.items():
            self.seen.setdefault(name, {}).update(samples)
        return found

    def until(
        self, alert: str, before: dict[str, Vector], limit: float | None = None, act: Callable[[], Any] = int
    ) -> None:
        """Acts and scrapes until the alert fires. `limit` replaces a threshold that would take minutes to reach."""
        query = ALERTS[alert] if limit is None else re.sub(r"(>) [\d.]+$", rf"\1 {limit}", ALERTS[alert])
        deadline = time.monotonic() + WAIT_S
        while time.monotonic() < deadline:
            act()
            if Looks(before, self.look()).ask(query):
                return
            time.sleep(0.1)  # a replica says the same for a second
        raise TimeoutError(f"{alert}: {query}\n{self.look()}")


def stopped(node: Node) -> bool:
    assert node.process is not None
    return Path(f"/proc/{node.process.pid}/stat").read_text().rpartition(")")[2].split()[0] == "T"


@pytest.fixture
def group() -> Iterator[Watched]:
    cluster = Cluster(3, options=("--metrics", "127.0.0.1:0", "--metrics-names", "--queued-mb-max", "1"))
    for node in cluster.nodes:
        node.program = slow_disk.__name__
    with cluster:
        yield Watched(cluster)


def session(group: Watched, ttl_ms: int = LONG_MS) -> Raw:
    raw = group.cluster.client()
    raw.open(ttl_ms)
    return raw


def use_lock(raw: Raw, handle: int) -> None:
    """Acquires and releases the lock."""
    raw.call(handle, "acquire", True, 1)
    raw.call(handle, "release", None)


def healthy_group(group: Watched) -> None:
    """Only alerts that do not depend on the machine's load are checked."""
    group.cluster.until(lambda: not Looks(group.look(), group.look()).ask(ALERTS["DthreadingNotReady"]))  # it is new
    before = group.look()
    with session(group) as raw:
        use_lock(raw, raw.attach("Lock", "quiet"))
        looks = Looks(before, group.look())
    timed = {"DthreadingSlowDisk", "DthreadingSlowCommands", "DthreadingStuckCommands", "DthreadingElections"}
    assert [name for name, query in ALERTS.items() if name not in timed and looks.ask(query)] == []


def stuck_lock(group: Watched) -> None:
    before = group.look()
    with session(group) as raw:
        handle = raw.attach("Lock", "crowded")
        raw.call(handle, "acquire", True, 1)
        raw.say(
            *(
                Call(raw.session, call_slot, 1, handle, "acquire", (True, call_slot), False)
                for call_slot in range(1, 110)
            )
        )
        group.until("DthreadingLongLine", before)
        group.until("DthreadingStuckLock", before, 0.5)
        group.cluster.until(lambda: set(group.look()["dthreading_object_line"].values()) == {109})
        assert {dict(labels)["name"] for labels in group.look()["dthreading_object_line"]} == {"crowded"}
        raw.call(handle, "release", None)


def self_deadlock(group: Watched) -> None:
    before = group.look()
    with session(group) as raw:
        handle = raw.attach("Lock", "twice")
        raw.call(handle, "acquire", True, 1)
        raw.say(Call(raw.session, 1, 1, handle, "acquire", (True, 1), False))
        waits = Waits(raw.session, (Wait(1, 1, 1, False, False, ("mill.py:7",)),), ())
        group.until("DthreadingDeadlock", before, act=lambda: raw.say(waits))
        assert any(group.seen[f"{PREFIX}deadlocks_total"].values())
        raw.call(handle, "release", None)


def limit_reached(group: Watched) -> None:
    before = group.look()
    with session(group) as raw:
        raw.say(Keepalive(raw.session, 1))  # what comes before may have been said on a former connection
        handle = raw.attach("Queue", "full", 0, False)

        def put() -> None:
            raw.number += 1
            raw.say(Call(raw.session, 0, raw.number, handle, "put", (False, bytes(300_000)), False))
            while (reply := raw.expect(Reply)).number != raw.number:
                pass
            assert reply.status == Status.OK or reply.value[0] == "limit"

        group.until("DthreadingLimitReached", before, act=put)


def neglected_queue(group: Watched) -> None:
    """Failed items count also after their queue, being empty and unused, was dropped."""
    before = group.look()
    with session(group) as raw:
        handle = raw.attach("Queue", "jobs", 0, False, 1)
        raw.call(handle, "put", True, b"item")
        group.until("DthreadingBacklogWithoutConsumers", before, 0.5)
        assert any(group.seen[f"{PREFIX}oldest_item_seconds"].values())
        raw.call(handle, "get_many", True, 1, 1, 2)
        group.until("DthreadingHungJob", before, 0.5)
        raw.call(handle, "end_block", 2, 0, False)
        raw.say(Close(raw.session))
        group.cluster.until(lambda: len(group.cluster.leader().ask("locks", "jobs")) == 1)
    group.until("DthreadingFailedItems", before)


def hung_lane(group: Watched) -> None:
    before = group.look()
    with session(group) as raw:
        handle = raw.attach("Queue", "accounts", 0, False)
        for _ in range(2):
            raw.call(handle, "put_labelled", True, b"item", None, 1, 0, (b"", b"acme", 1, False))
        raw.call(handle, "get_many", True, 1, 1, 2)
        group.until("DthreadingBacklogStalled", before, 0.5)
        group.until("DthreadingLaneBehind", before, 0.5)
        assert any(group.look()[f"{PREFIX}oldest_item_seconds"].values())


def deserted_election(group: Watched) -> None:
    before = group.look()
    program = "from dthreading.objects import named, ready; named('planner', ready.Election).lead()"
    assert run(["-c", program], group.cluster.client_environment()).returncode == 0
    group.until("DthreadingElectionWithoutLeader", before, 0.5)


def silent_program(group: Watched) -> None:
    """Its connection is closed, since a connected holder would get a grace period."""
    before = group.look()
    with session(group, SHORT_MS) as raw:
        raw.call(raw.attach("Lock", "abandoned"), "acquire", True, 1)
    group.until("DthreadingSessionsInJeopardy", before)
    group.until("DthreadingSessionsExpired", before)


def slowing_disk(group: Watched) -> None:
    with session(group) as raw:
        handle = raw.attach("Lock", "written")
        use_lock(raw, handle)
        before = group.look()
        group.slow_down(SLOW_S)
        try:
            group.until("DthreadingSlowDisk", before, act=lambda: use_lock(raw, handle))
            group.until("DthreadingSlowCommands", before, act=lambda: use_lock(raw, handle))
        finally:
            group.slow_down(0)


def lagging_follower_and_lost_majority(group: Watched) -> None:
    """One follower is paused and then the other, after which the leader can decide nothing."""
    cluster = group.cluster
    leader = cluster.leader()
    one, two = (node for node in cluster.nodes if node is not leader)
    with session(group) as raw:
        handle = raw.attach("Lock", "stuck")
        before = group.look()
        one.signal(signal.SIGSTOP)
        try:
            group.until("DthreadingFollowerBehind", before, 20, act=lambda: use_lock(raw, handle))
            group.until("DthreadingMemberSilent", before)
            two.signal(signal.SIGSTOP)
            while not stopped(two):
                pass

            def call() -> None:
                """Makes several calls, since the stopwatch pauses between samples."""
                raw.number += 1
                raw.say(Call(raw.session, raw.number, 1, handle, "acquire", (False, 1), False))

            group.until("DthreadingStuckCommands", before, 0.5, act=call)
            group.until("DthreadingNoLeader", before)
        finally:
            one.signal(signal.SIGCONT)
            two.signal(signal.SIGCONT)
    cluster.leader()


def forced_command(group: Watched) -> None:
    """Each replica's log names the operator."""
    before, cluster = group.look(), group.cluster
    with session(group) as raw:
        raw.call(raw.attach("Lock", "doomed"), "acquire", True, 1)
        done = run(["-m", "dthreading.commands", "delete", "--force", "doomed"], cluster.client_environment())
        assert done.returncode == 0, done.stderr
    group.until("DthreadingForced", before)
    line = f"'doomed' of 'test' was deleted by force: {signature()}, with the group's secret"
    cluster.until(lambda: all(line in node.log_text() for node in cluster.nodes))
    assert line in run(["-m", "dthreading.commands", "status"], cluster.client_environment()).stderr


def restart(group: Watched) -> None:
    """A restart replays the log. Counters must not appear to rise because of that."""
    node = group.cluster.nodes[0]
    group.cluster.until(lambda: all(scrape(group.urls()[0])[f"{PREFIX}forced_total"].values()))
    before = scrape(group.urls()[0])
    node.stop()
    node.start()
    group.cluster.until(lambda: f"{PREFIX}entries_total" in scrape(group.urls()[0]))
    after = scrape(group.urls()[0])
    for name in ("sessions_expired", "forced", "entries", "elections"):
        ((was,), (now,)) = (found[f"{PREFIX}{name}_total"].values() for found in (before, after))
        assert was > 0
        assert now >= was if name in {"entries", "elections"} else now == 0, name
    assert node.log_text().count("by force") == 1


def removed_directory(group: Watched) -> None:
    """Only the file that identifies the directory is removed, since the replica is still needed."""
    before, node = group.look(), group.cluster.nodes[0]
    away = (node.data / LOCK_NAME).rename(node.data.with_name("away"))
    group.until("DthreadingDirectoryGone", before)
    group.cluster.until(lambda: "runs without its data directory" in node.log_text())
    away.rename(node.data / LOCK_NAME)
    group.cluster.until(lambda: "works normally again" in node.log_text())


def elections(group: Watched) -> None:
    before = group.look()
    leader = group.cluster.leader()
    leader.kill()
    group.until("DthreadingElections", before, 0)
    leader.start()


SCENARIOS = (
    healthy_group,
    stuck_lock,
    self_deadlock,
    neglected_queue,
    hung_lane,
    deserted_election,
    limit_reached,
    silent_program,
    slowing_disk,
    lagging_follower_and_lost_majority,
    forced_command,
    restart,
    removed_directory,
    elections,
)


def test_alerts_detect_faults_from_metrics(group: Watched) -> None:
    """Also, each metric is served with its labels, except those that need certificates or a database."""
    for scenario in SCENARIOS:
        scenario(group)
    missing = []
    for metric in METRICS:
        names = [PREFIX + metric.name + end for end in ("", "_total", "_count")]
        labels = {frozenset(name for name, _ in series) for name in names for series in group.seen.get(name, ())}
        if labels != {frozenset({*metric.labels, "instance"})}:
            missing.append((metric.name, labels))
    others = [name for name, _ in missing if not name.startswith("database_")]
    assert others == ["certificate_ends_timestamp_seconds"], missing
