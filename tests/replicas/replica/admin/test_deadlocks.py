# SPDX-License-Identifier: Apache-2.0
"""Deadlock detection with scripted clients: what counts as a deadlock, who is notified, and what it costs."""

from typing import Any

import pytest

from dthreading._system.nonces import marked
from dthreading.wire import codec
from dthreading.wire import messages as wire
from dthreading.wire.admin.problems import ProblemKind, problems_of
from dthreading.wire.auth.rights import Rights
from replicas.machine.reports import wait_graph
from replicas.replica.admin import deadlocks
from tests.replicas.replica.harness import Group

HOUR_MS = 3_600_000


class Client:
    """A client whose threads each use the call slot of their number, and report every parked call as
    having no timeout.
    """

    def __init__(self, group: Group, at: int, namespace: str = "test", *, old: bool = False) -> None:
        self.group, self.at, self.namespace = group, at, namespace
        self.connection = len(group.received) + 1
        nonce = self.connection.to_bytes(8) * 2
        self.send(wire.Open(nonce if old else marked(nonce, 0, 0), HOUR_MS, namespace, f"program {self.connection}"))
        self.session = self.heard(wire.Opened)[0].session
        self.handles: dict[str, int] = {}
        self.numbers: dict[int, int] = {}
        self.taken: dict[str, list[int]] = {}
        self.place = f"{namespace}.py:7"
        self.raises = True
        self._answered = 0

    def send(self, message: Any) -> None:
        self.group.send(self.at, self.connection, message)

    def heard(self, kind: type) -> list[Any]:
        return [message for message in self.group.received[self.connection] if type(message) is kind]

    def call(self, thread: int, name: str, operation: str, *arguments: Any) -> wire.Call:
        """`name` is "namespace/name". A numeric name stands for a semaphore with that many permits."""
        if name not in self.handles:
            self.handles[name] = handle = len(self.handles) + 1
            namespace, _, own = name.rpartition("/")
            kind = ("Semaphore", (int(own),)) if own.isdigit() else ("Lock", ())
            self.send(wire.Attach(self.session, handle, namespace or "test", own, *kind, 0, True))
        self.numbers[thread] = number = self.numbers.get(thread, 0) + 1
        return wire.Call(self.session, thread, number, self.handles[name], operation, arguments, False)

    def takes(self, *names: str, thread: int = 1) -> None:
        """Acquires the objects in order. The last one may block."""
        for name in names:
            answers = len(self.heard(wire.Reply))
            self.send(self.call(thread, name, "acquire", True, thread))
            self.taken.setdefault(name, []).extend([thread] * (len(self.heard(wire.Reply)) - answers))

    def answer(self) -> None:
        """Answers all probes that have arrived."""
        for probe in self.heard(wire.Probe)[self._answered :]:
            self._answered += 1
            takers = tuple((number, thread, 1) for number, _, name in probe.objects for thread in self.taken[name])
            threads = dict.fromkeys((*probe.threads, *(thread for _, thread, _ in takers)))
            waits = [wire.Wait(one, one, self.numbers[one], False, self.raises, (self.place,)) for one in threads]
            self.send(wire.Waits(self.session, tuple(waits), takers))


def look(group: Group, *clients: Client, seconds: int = 3) -> None:
    for _ in range(10 * seconds):
        group.pass_ms(100)
        for client in clients:
            client.answer()


def sizes(group: Group) -> list[list[int]]:
    """The sizes of the deadlocks that each replica lists."""
    return [[one["size"] for one in replica.status()["deadlocks"]] for replica in group.replicas.values()]


def crossed(first: Client, second: Client, a: str = "a", b: str = "b") -> None:
    first.takes(a)
    second.takes(b)
    first.takes(b)
    second.takes(a)


@pytest.fixture
def group() -> Group:
    made = Group()
    made.leader()
    return made


def test_all_replicas_detect_deadlock_and_report_it_once(group: Group) -> None:
    """A thread that only waits behind the deadlock is not part of it."""
    first, second, behind = Client(group, 2), Client(group, 3), Client(group, 1)
    crossed(first, second)
    behind.takes("c", "a")
    behind.takes("c", thread=2)
    look(group, first, second, behind, seconds=10)
    assert sizes(group) == [[2]] * 3
    assert [replica.deadlocks.count for replica in group.replicas.values()] == [1] * 3
    (older,), (younger,) = first.heard(wire.Deadlocked), second.heard(wire.Deadlocked)
    assert (older.raising, younger.raising) == ((), ((1, 2),))
    assert older.text.splitlines() == [
        "2 threads or tasks wait for each other",
        f"(a) program 1 (session {first.session}) waits in Lock.acquire of 'b' for (b)",
        "    at test.py:7",
        f"(b) program 2 (session {second.session}) waits in Lock.acquire of 'a' for (a)",
        "    at test.py:7",
    ]
    assert behind.heard(wire.Probe)
    assert not behind.heard(wire.Deadlocked)
    (problem,) = problems_of({**group.replicas[1].status(), "cluster": "test", "address": "r1"}, 0.0)
    assert problem.kind is ProblemKind.DEADLOCK
    assert "of 'b' for (b) at test.py:7" in problem.text


def test_youngest_opted_in_waiter_raises(group: Group) -> None:
    first, second = Client(group, 1), Client(group, 2)
    second.raises = False
    crossed(first, second)
    look(group, first, second)
    assert [word.raising for client in (first, second) for word in client.heard(wire.Deadlocked)] == [((1, 2),), ()]


def test_resolved_deadlock_is_not_listed(group: Group) -> None:
    """Another thread releases one of the locks and a third session acquires it. No new search is needed."""
    first, second, other = Client(group, 1), Client(group, 1), Client(group, 1)
    first.takes("a")
    second.takes("b")
    other.takes("a")
    first.takes("b")
    second.takes("a")
    look(group, first, second)
    assert sizes(group)[0] == [2]
    first.send(first.call(2, "a", "release", None))
    assert sizes(group)[0] == []


def test_isolated_replica_stops_listing_deadlock(group: Group) -> None:
    """It cannot know whether the deadlock still exists."""
    first, second = Client(group, 3), Client(group, 3)
    crossed(first, second)
    look(group, first, second)
    assert sizes(group)[2] == [2]
    group.isolate(3)
    look(group, first, second, seconds=6)
    assert sizes(group) == [[]] * 3


def test_semaphore_deadlock_requires_all_holders_blocked(group: Group) -> None:
    wants, first, second = Client(group, 1), Client(group, 2), Client(group, 3)
    wants.takes("a")
    first.takes("2", "a")
    second.takes("2")
    wants.takes("2")
    look(group, wants, first, second)
    assert sizes(group) == [[]] * 3
    second.takes("a")
    look(group, wants, first, second)
    assert sizes(group) == [[3]] * 3


def test_cycle_that_depends_on_another_deadlock_is_not_reported(group: Group) -> None:
    """One permit is held by a thread that waits for itself, and only that thread should raise."""
    wants, first, second = Client(group, 1), Client(group, 1), Client(group, 1)
    wants.takes("a")
    first.takes("2", "a")
    second.takes("2", "b", "b")
    wants.takes("2")
    look(group, wants, first, second)
    assert sizes(group) == [[1]] * 3


def test_report_hides_namespaces_outside_client_rights(group: Group) -> None:
    """Both programs and objects of those namespaces are hidden."""
    group.replicas[1].set_client_rights(1, Rights("client", ("test",), "the grant 7"))
    limited, foreign, near = Client(group, 1), Client(group, 2, "billing"), Client(group, 3)
    for client, name in ((limited, "a"), (foreign, "billing/secret"), (near, "c")):
        client.takes(name)
    for client, name in ((limited, "c"), (foreign, "a"), (near, "billing/secret")):
        client.takes(name)
    look(group, limited, foreign, near)
    assert limited.heard(wire.Deadlocked)[0].text.splitlines()[1:] == [
        f"(a) program 1 (session {limited.session}) waits in Lock.acquire of 'c' for (c)",
        "    at test.py:7",
        "(b) one of another namespace waits for (a)",
        "(c) one of another namespace waits for (b)",
    ]
    assert "'secret'" in near.heard(wire.Deadlocked)[0].text
    detector = group.replicas[1].deadlocks
    (shown,) = detector.shown(Rights("operator", ("test",)))
    assert [wait["name"] for wait in shown["waits"]] == ["c", "", ""]
    assert detector.shown(Rights("operator", ("shop",))) == []


def test_client_text_in_report_is_single_line_and_truncated(group: Group) -> None:
    client = Client(group, 1)
    client.place = "x" * 100_000 + "\nERROR all is lost"
    client.takes("a", "a")
    look(group, client)
    (word,) = client.heard(wire.Deadlocked)
    assert len(word.text.splitlines()) == 3
    assert len(word.text) < 500


def test_advancing_wait_queue_triggers_no_probe(group: Group) -> None:
    client = Client(group, 1)
    for thread in range(1, 30):
        client.takes("a", thread=thread)
    for _ in range(20):
        client.send(client.call(0, "a", "release", None))
        group.pass_ms(deadlocks.SCAN_MS // 2)
    assert not client.heard(wire.Probe)


def test_detection_skips_mere_waiters_and_works_in_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    """Work is counted in examined waiters: none for those that hold nothing, and a bounded number per iteration."""
    group = Group(1)
    replica = group.replicas[group.leader()]
    many, crowd = Client(group, 1), Client(group, 1)
    for thread in range(1, 1001):
        many.takes(f"own {thread}", f"own {thread}", thread=thread)
    for thread in range(1, 20_001):
        call = crowd.call(thread, "own 1", "acquire", True, thread)
        replica.on_client_message(crowd.connection, call, codec.encode(call))
    group.deliver_all()
    looks = [0]

    def counted(waiter: Any, blockers_of: Any = wait_graph.blockers_of) -> Any:
        assert waiter.session != crowd.session
        looks[-1] += 1
        return blockers_of(waiter)

    for module in (wait_graph, deadlocks):
        monkeypatch.setattr(module, "blockers_of", counted)
    monkeypatch.setattr(deadlocks, "SLICE", 200)
    while len(many.heard(wire.Deadlocked)) < 1000:
        assert len(looks) < 3000, "some are never found"
        looks.append(0)
        group.pass_ms(20)
        many.answer()
    assert replica.status()["waiting"] == 21_000
    assert max(looks) <= 2 * 200
