# SPDX-License-Identifier: Apache-2.0
"""Initial group formation: all members must be empty and persist it before the first vote, despite crashes."""

import random

import pytest

from replicas.paxos.values import Configuration
from replicas.replica import peer_messages
from replicas.replica.formation import STATUS_MS, Formation, FormationStatus, Phase

ADDRESSES = ("a:1", "b:1", "c:1")


class Directory:
    """What survives a crash of one replica: its incarnation and its formation."""

    def __init__(self, incarnation: bytes) -> None:
        self.incarnation = incarnation
        self.formation: bytes | None = None


class Simulation:
    """Replicas that form a group. Any of them may crash between any two effects of its output."""

    def __init__(self, n: int = 3, addresses: dict[int, tuple[str, ...]] | None = None) -> None:
        self.addresses = {i: (addresses or {}).get(i, ADDRESSES[:n]) for i in range(1, n + 1)}
        self.directories = {i: Directory(b"first-%d" % i) for i in self.addresses}
        self.replicas: dict[int, Formation] = {}
        self.formed: dict[int, Configuration] = {}
        self.refused: dict[int, str] = {}
        self.notices: dict[int, list[str]] = {i: [] for i in self.addresses}
        self.flight: list[tuple[int, int, FormationStatus]] = []
        self.now_ms = 0
        self.clusters = 0
        self.steps_left = 1 << 30
        self.dead: int | None = None

    def start(self, *replicas: int) -> None:
        for i in replicas or self.directories:
            self.clusters += 1
            directory = self.directories[i]
            self.replicas[i] = Formation(
                addresses=self.addresses[i],
                replica=i,
                incarnation=directory.incarnation,
                formation=directory.formation,
                cluster=f"cluster-{self.clusters}",
                settings=b"settings",
                now_ms=self.now_ms,
            )

    def wipe(self, replica: int) -> None:
        self.directories[replica] = Directory(b"second-%d" % replica)
        self.replicas.pop(replica, None)

    def _step(self, replica: int) -> bool:
        """Performs one effect of an output, unless the replica is to crash here."""
        self.steps_left -= 1
        if self.steps_left < 0 and self.dead is None:
            self.dead = replica
            self.replicas.pop(replica, None)
        return replica in self.replicas

    def _handle(self, i: int) -> None:
        output = self.replicas[i].take()
        if output.persist is not None:
            if not self._step(i):
                return
            self.directories[i].formation = output.persist
        for target, status in output.send:
            if not self._step(i):
                return
            self.flight.append((i, target, status))
        if output.formed is not None:
            if not self._step(i):
                return
            self._formed(i, output.formed)
        if output.refused is not None:
            self.refused[i] = output.refused
        if output.notice is not None:
            self.notices[i].append(output.notice)

    def _formed(self, i: int, configuration: Configuration) -> None:
        """The replica may vote from now on, so the configuration must be on every disk."""
        self.formed[i] = configuration
        for directory in self.directories.values():
            assert directory.formation is not None, "a replica votes before the configuration is durable on all"
            assert directory.formation[1:] == self.directories[i].formation[1:], "two configurations"

    def run(self, span_ms: int = 2000) -> None:
        for _ in range(span_ms // 50):
            self.now_ms += 50
            for i in list(self.replicas):
                self.replicas[i].tick(self.now_ms)
                self._handle(i)
            flight, self.flight = self.flight, []
            for source, target, status in flight:
                if target in self.replicas:
                    self.replicas[target].step(source, status)
                    self._handle(target)


@pytest.mark.parametrize("n", [1, 2, 3])
def test_group_forms_with_ids_in_list_order(n: int) -> None:
    """The configuration holds each (id, address, incarnation) and a fresh cluster id."""
    simulation = Simulation(n)
    simulation.start()
    simulation.run()
    assert set(simulation.formed) == set(range(1, n + 1))
    configuration = simulation.formed[1]
    assert configuration.ids == tuple(range(1, n + 1))
    assert [m.address for m in configuration.members] == list(ADDRESSES[:n])
    assert [m.incarnation for m in configuration.members] == [b"first-%d" % i for i in range(1, n + 1)]
    assert configuration.cluster == "cluster-1"
    assert configuration.settings == b"settings"
    assert configuration.epoch == 1


def test_group_does_not_form_while_a_member_is_silent() -> None:
    """The silent member may hold the data of an existing group."""
    simulation = Simulation()
    simulation.start(1, 2)
    simulation.run()
    assert not simulation.formed
    simulation.start(3)
    simulation.run()
    assert len(simulation.formed) == 3


@pytest.mark.parametrize("dies_at", range(24))
def test_formation_survives_one_crash_at_any_step(dies_at: int) -> None:
    """No replica votes before all have the configuration on disk."""
    simulation = Simulation()
    simulation.steps_left = dies_at
    simulation.start()
    simulation.run()
    if simulation.dead is not None:
        simulation.start(simulation.dead)
        simulation.run()
    assert len(simulation.formed) == 3
    assert len(set(simulation.formed.values())) == 1


@pytest.mark.parametrize("dies_at", range(3, 24, 2))
def test_formation_survives_crash_of_all_at_any_step(dies_at: int) -> None:
    simulation = Simulation()
    simulation.steps_left = dies_at
    simulation.start()
    simulation.run(100)
    simulation.flight.clear()
    simulation.steps_left, simulation.dead = 1 << 30, 0
    simulation.start()
    simulation.run()
    assert len(simulation.formed) == 3


def test_formation_tolerates_lost_duplicate_and_late_messages() -> None:
    for seed in range(30):
        rng = random.Random(seed)
        simulation = Simulation()
        simulation.start()
        for _ in range(200):
            simulation.run(50)
            late = [m for m in simulation.flight for _ in range(rng.choice((0, 1, 2)))]
            rng.shuffle(late)
            simulation.flight = late
        assert len(simulation.formed) == 3


def test_empty_replica_never_votes_in_formed_group() -> None:
    """It reports that its data is gone, and that it must be replaced under a new id."""
    simulation = Simulation()
    simulation.start()
    simulation.run()
    simulation.wipe(2)
    simulation.formed.clear()
    simulation.start(2)
    simulation.run()
    assert 2 not in simulation.formed
    assert "data of replica 2 is gone" in simulation.refused[2]
    assert "replaced under a new id" in simulation.refused[2]
    assert simulation.replicas[2].wake_ms is None
    simulation.replicas[2].step(1, simulation.replicas[1]._status())
    assert simulation.replicas[2].take().send == []


def test_wiped_first_member_does_not_form_second_group() -> None:
    """The first member proposes the configuration, but must not do so while the others have data."""
    simulation = Simulation()
    simulation.start()
    simulation.run()
    simulation.wipe(1)
    simulation.start(1)
    simulation.run()
    assert 1 in simulation.refused
    assert simulation.replicas[2].configuration.cluster == "cluster-1"


def test_data_loss_during_formation_is_reported() -> None:
    """The group can never form, so the operator is told what to do."""
    simulation = Simulation()
    simulation.start()
    simulation.now_ms += 50
    empty = {i: simulation.replicas[i]._status() for i in (2, 3)}
    for i, status in empty.items():
        simulation.replicas[1].step(i, status)
    simulation._handle(1)
    assert simulation.directories[1].formation is not None
    simulation.flight.clear()
    simulation.wipe(3)
    for i in (1, 2):
        simulation.start(i)
    simulation.start(3)
    simulation.run()
    assert not simulation.formed
    assert any("Replica 3 lost its data" in notice for notice in simulation.notices[1] + simulation.notices[2])
    assert 3 in simulation.refused


def test_mismatched_member_lists_are_reported() -> None:
    """No group forms until the operator has corrected the list."""
    simulation = Simulation(addresses={2: ("a:1", "b:1", "x:1")})
    simulation.start()
    simulation.run()
    assert not simulation.formed
    assert any("same list" in notice for notice in simulation.notices[1])
    assert len(simulation.notices[1]) == 1, "said once"
    simulation.addresses[2] = ADDRESSES
    simulation.start(2)
    simulation.run()
    assert len(simulation.formed) == 3


def test_member_list_changed_during_formation_is_reported() -> None:
    simulation = Simulation()
    simulation.addresses[3] = ("a:1", "x:1", "c:1")
    simulation.start(3)
    drawn = Simulation()
    drawn.start()
    drawn.run(100)
    status = next(c for _, _, c in drawn.flight) if drawn.flight else drawn.replicas[1]._status()
    assert status.phase > Phase.EMPTY
    simulation.replicas[3].step(1, status)
    output = simulation.replicas[3].take()
    assert output.persist is None
    assert output.notice is not None
    assert "same list" in output.notice


def test_data_directory_of_another_group_is_reported() -> None:
    simulation = Simulation()
    simulation.start()
    simulation.replicas[1].step(2, simulation.replicas[2]._status())
    simulation.replicas[1].step(3, simulation.replicas[3]._status())
    mine = simulation.replicas[1]
    assert mine.phase is Phase.PREPARED
    mine.take()
    theirs = mine.configuration._replace(cluster="another")
    mine.step(2, FormationStatus(int(Phase.PREPARED), ADDRESSES, b"first-2", theirs))
    assert "another group's data directory" in (mine.take().notice or "")
    assert mine.phase is Phase.PREPARED


def test_formed_replica_restarts_without_contacting_peers() -> None:
    simulation = Simulation()
    simulation.start()
    simulation.run()
    simulation.formed.clear()
    simulation.replicas.clear()
    simulation.start(2)
    simulation._handle(2)
    assert set(simulation.formed) == {2}
    assert simulation.replicas[2].wake_ms is None


def test_replica_id_comes_from_directory_not_list_order() -> None:
    """A reordered list must not make two replicas vote under one id."""
    simulation = Simulation()
    simulation.start()
    simulation.run()
    directory = simulation.directories[3]
    moved = Formation(
        addresses=("c:1", "a:1", "b:1"),
        replica=1,
        incarnation=directory.incarnation,
        formation=directory.formation,
        cluster="unused",
        settings=b"",
        now_ms=0,
    )
    assert moved.replica == 3
    with pytest.raises(AssertionError):
        Formation(
            addresses=ADDRESSES,
            replica=1,
            incarnation=b"of another directory",
            formation=directory.formation,
            cluster="unused",
            settings=b"",
            now_ms=0,
        )


def test_status_from_non_member_or_self_is_ignored() -> None:
    simulation = Simulation(1)
    simulation.start()
    simulation.replicas[1].step(1, FormationStatus(0, ADDRESSES, b"", Configuration("", 0, (), b"")))
    simulation.replicas[1].step(7, FormationStatus(0, ADDRESSES, b"", Configuration("", 0, (), b"")))
    assert simulation.replicas[1]._heard == {}


def test_status_is_resent_at_fixed_interval() -> None:
    simulation = Simulation()
    simulation.start(2)
    replica = simulation.replicas[2]
    assert replica.wake_ms == 0
    replica.tick(10)
    assert len(replica.take().send) == 2
    assert replica.wake_ms == 10 + STATUS_MS
    replica.tick(20)
    assert replica.take().send == []
    assert [tag for tag, kind in peer_messages._MESSAGES.items() if kind is FormationStatus] == [20]


def test_two_mismatched_members_are_not_reported_repeatedly() -> None:
    simulation = Simulation()
    simulation.start()
    first = simulation.replicas[1]
    for other in 2, 3:
        first.step(other, simulation.replicas[other]._status())
    foreign = first.configuration._replace(cluster="another")
    notices = []
    for other in 2, 3, 2, 3:
        first.step(other, FormationStatus(int(Phase.PREPARED), ADDRESSES, b"first-%d" % other, foreign))
        notices.append(first.take().notice or "")
    assert "Replica 2 belongs" in notices[0]
    assert "Replica 3 belongs" in notices[1]
    assert notices[2:] == ["", ""]


def test_copies_of_one_data_directory_are_reported() -> None:
    simulation = Simulation()
    simulation.directories[3] = Directory(simulation.directories[2].incarnation)
    simulation.start()
    simulation.run()
    assert not simulation.formed
    assert any("copies of one data directory" in notice for notice in simulation.notices[1])


def test_refused_replica_stays_silent() -> None:
    simulation = Simulation()
    simulation.start()
    empty = simulation.replicas[3]._status()
    simulation.run()
    simulation.wipe(2)
    simulation.start(2)
    refused = simulation.replicas[2]
    refused.tick(simulation.now_ms + STATUS_MS)
    refused.step(1, simulation.replicas[1]._status())
    output = refused.take()
    assert (bool(output.refused), output.send) == (True, [])
    refused.step(3, empty)
    refused.tick(simulation.now_ms + 3 * STATUS_MS)
    output = refused.take()
    assert (output.refused, output.send) == (None, [])


def test_formed_replica_sends_no_status_unasked() -> None:
    simulation = Simulation()
    simulation.start()
    simulation.run()
    simulation.replicas[1].tick(simulation.now_ms + 2 * STATUS_MS)
    assert simulation.replicas[1].take().send == []


def test_healthy_formation_gives_the_operator_no_advice() -> None:
    simulation = Simulation()
    simulation.start()
    simulation.run()
    assert (len(simulation.formed), simulation.notices) == (3, {1: [], 2: [], 3: []})


def test_replicas_fall_silent_once_all_are_formed() -> None:
    simulation = Simulation()
    simulation.start()
    simulation.run()
    assert simulation.flight == []


def test_group_forms_without_waiting_for_a_repeated_status() -> None:
    simulation = Simulation()
    simulation.start()
    simulation.run(STATUS_MS)
    assert len(simulation.formed) == 3


def test_prepared_replica_is_formed_by_one_formed_member() -> None:
    """The third may be down, and these two are a majority."""
    simulation = Simulation()
    simulation.start()
    simulation.run()
    simulation.directories[2].formation = bytes([Phase.PREPARED]) + simulation.directories[2].formation[1:]
    del simulation.replicas[3], simulation.formed[2]
    simulation.start(2)
    simulation.run()
    assert 2 in simulation.formed


def test_replica_whose_id_the_group_lacks_is_refused() -> None:
    """Its address was added to the list after the group was formed."""
    smaller, simulation = Simulation(2), Simulation(3)
    smaller.start()
    smaller.run()
    simulation.start(3)
    simulation.replicas[3].step(1, smaller.replicas[1]._status())
    assert "exists already" in simulation.replicas[3].take().refused
