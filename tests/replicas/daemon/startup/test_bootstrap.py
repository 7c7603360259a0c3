# SPDX-License-Identifier: Apache-2.0
"""The I/O of forming a group: what is stored, sent and reported, and in which order."""

from typing import Any

import pytest

from replicas.daemon.startup.joining import FormationDriver
from replicas.paxos.values import Configuration, Member
from replicas.replica.formation import STATUS_MS, UNFORMED, Formation, FormationStatus, Phase
from replicas.storage import StorageFailed
from tests.replicas.daemon.harness import ManualLoop

ADDRESSES = ("one:1", "two:1")
EMPTY = FormationStatus(Phase.EMPTY, ADDRESSES, b"2", UNFORMED)
GROUP = Configuration("group", 1, (Member(1, "one:1", b"1"), Member(2, "two:1", b"2")), b"")
PREPARED = EMPTY._replace(phase=Phase.PREPARED, configuration=GROUP)


class Recorder:
    """Stands for the storage, the peers and the daemon of replica 1, and records their calls in order."""

    def __init__(self, loop: ManualLoop) -> None:
        self.events: list[str] = []
        self.is_disk_full = False
        formation = Formation(
            addresses=ADDRESSES, replica=1, incarnation=b"1", formation=None, cluster="group", settings=b"", now_ms=0
        )
        self.bootstrap = FormationDriver(formation, self, self, loop, self)
        self.bootstrap.start()

    def take(self) -> list[str]:
        events, self.events = self.events, []
        return events

    def form(self, formation: bytes) -> None:
        if self.is_disk_full:
            raise StorageFailed("full")
        self.events.append(f"store {Phase(formation[0]).name}")

    def send(self, replica: int, status: FormationStatus) -> None:
        self.events.append(f"send {Phase(status.phase).name} to {replica}")

    def on_formed(self, configuration: Configuration) -> None:
        self.events.append(f"formed {configuration.cluster}")

    def on_data_gone(self, message: str) -> None:
        self.events.append("refused")

    def disk_failed(self, error: Any) -> None:
        self.events.append(f"disk failed: {error}")


@pytest.fixture
def replica(loop: ManualLoop) -> Recorder:
    made = Recorder(loop)
    assert made.take() == ["send EMPTY to 2"]
    return made


def test_status_is_repeated_periodically_until_stopped(replica: Recorder, loop: ManualLoop) -> None:
    loop.advance(STATUS_MS / 1000)
    assert replica.take() == ["send EMPTY to 2"]
    replica.bootstrap.stop()
    replica.bootstrap.step(2, EMPTY)
    replica.bootstrap.link_up()
    loop.advance(1)
    assert replica.take() == []


def test_status_is_repeated_when_link_comes_up(replica: Recorder) -> None:
    replica.bootstrap.link_up()
    assert replica.take() == ["send EMPTY to 2"]


def test_each_phase_is_stored_before_it_is_sent(replica: Recorder, loop: ManualLoop) -> None:
    replica.bootstrap.step(2, EMPTY)
    assert replica.take() == ["store PREPARED", "send PREPARED to 2"]
    replica.bootstrap.step(2, PREPARED)
    loop.advance(1)
    assert replica.take() == ["store FORMED", "send FORMED to 2", "formed group"]
    replica.bootstrap.step(2, PREPARED)
    assert replica.take() == ["send FORMED to 2"]


def test_disk_failure_stops_all_messages(replica: Recorder, loop: ManualLoop) -> None:
    replica.is_disk_full = True
    replica.bootstrap.step(2, EMPTY)
    loop.advance(1)
    assert replica.take() == ["disk failed: full"]


def test_refusal_is_reported_once(replica: Recorder, loop: ManualLoop) -> None:
    former = GROUP._replace(members=(Member(1, "one:1", b"lost"), GROUP.members[1]))
    for _ in range(2):
        replica.bootstrap.step(2, PREPARED._replace(configuration=former))
    loop.advance(1)
    assert replica.take() == ["refused"]


def test_different_member_list_is_logged(replica: Recorder, logged: list[str]) -> None:
    replica.bootstrap.step(2, EMPTY._replace(addresses=("two:1", "three:1")))
    (line,) = logged
    assert line.startswith("WARNING Replica 2 was started with the members two:1, three:1")
