# SPDX-License-Identifier: Apache-2.0
"""The checkers of tables, rounds, streams and leases detect violations and accept correct behaviour."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from dthreading.wire import messages as wire
from dthreading.wire.codec import encode
from replicas.paxos.messages import Accept, Accepted
from replicas.paxos.values import Ballot
from replicas.replica.core import Replica
from replicas.replica.peer_messages import Forward, KeepaliveConfirmed
from tests.faults.sim.checkers.invariants.leases import LeaseChecker
from tests.faults.sim.checkers.invariants.rounds import RoundChecker
from tests.faults.sim.checkers.invariants.tables import TableChecker
from tests.faults.sim.consensus.invariants import consensus_is_sound, snapshot_is_sound
from tests.replicas.replica.harness import Group


def leader_with_clients() -> tuple[Group, Replica, int]:
    """Return a group, its leader with two clients connected, and the session id of the first."""
    group = Group()
    leader = group.leader()
    session = group.open(leader, 5)
    group.open(leader, 6)
    group.pass_ms(100)
    return group, group.replicas[leader], session


def _is_sound(core: Replica) -> None:
    disk = {entry.slot: entry for entry in core.paxos._log.span(core.paxos._log.first, core.paxos._log.last)}
    consensus_is_sound(core.paxos, disk, core.paxos.promised)
    TableChecker(core).are_sound([], {5: None, 6: None})


def _is_barred(core: Replica) -> None:
    assert core.paxos.propose(b"x") is not None
    assert core.paxos._leadership is not None
    core.paxos._leadership.configuration_slot = core.paxos._leadership.last


def _does_not_lead(core: Replica) -> None:
    core.paxos._step_down()


LIES: dict[str, Callable[[Replica, int], object]] = {
    "leads in another configuration": lambda core, _: setattr(
        core.paxos._leadership, "configuration", core.paxos.configuration._replace(epoch=7)
    ),
    "has proposed beyond": lambda core, _: setattr(core.paxos._leadership, "configuration_slot", core.paxos.chosen - 1),
    "which changes no members": lambda core, _: _is_barred(core),
    "has not sent under this ballot": lambda core, _: core.paxos._confirmations.under_way.append((10**6, ["read"])),
    "has reads waiting for confirmation": lambda core, _: _does_not_lead(core) or core.paxos._confirmations.ask("read"),
    "has a confirmation round in progress": lambda core, _: (
        _does_not_lead(core) or core.paxos._confirmations.under_way.append((1, ["read"]))
    ),
    "knows a LEADS above its promise": lambda core, _: core.paxos.note_ballot_in_force(Ballot(99, 1)),
    "which is gone": lambda core, session: core.clients._links.pop(core.clients.connection(session) or 0),
    "nobody speaks to session": lambda core, session: core.clients._connection_of_session.pop(session),
    "has ended, and is connected": lambda core, session: core.machine.sessions.pop(session),
    "lives for ever": lambda core, session: core._context.leadership._sessions.drop(session),  # type: ignore[union-attr]
    "of a lease of": lambda core, _: core._context.leadership._sessions.extend_all(60_000),  # type: ignore[union-attr]
    "is opened for connection": lambda core, _: core.clients._connection_of_nonce.update({b"n": 77}),
    "to its clients it is a learner": lambda core, _: setattr(core._context, "is_learner", True),
    "it serves under another ballot": lambda core, _: setattr(core.machine, "ballot_in_force", (0, 0)),
}


@pytest.mark.parametrize("said", LIES)
def test_detects_inconsistent_replica_tables(said: str) -> None:
    """Each inconsistency has its own message, and unmodified tables pass."""
    _, core, session = leader_with_clients()
    _is_sound(core)
    LIES[said](core, session)
    with pytest.raises(AssertionError, match=said):
        _is_sound(core)


def test_detects_own_vote_missing_from_disk() -> None:
    """A missing promise is detected too."""
    group, core, _ = leader_with_clients()
    group.isolate(core.paxos.replica)
    assert core.paxos.propose(b"x") is not None
    core.synced(core.take().batch)
    with pytest.raises(AssertionError, match="and its disk has None"):
        consensus_is_sound(core.paxos, {}, core.paxos.promised)
    with pytest.raises(AssertionError, match="a promise that is not on its disk"):
        consensus_is_sound(core.paxos, {}, Ballot(0, 0))


def test_detects_snapshot_promise_below_chosen_ballot() -> None:
    """A replica that started from such a snapshot would obey a leader that does not know the chosen entries."""
    _, core, _ = leader_with_clients()
    paxos = core.paxos
    snapshot_is_sound(paxos, paxos.chosen, paxos.promised)
    with pytest.raises(AssertionError, match="below"):
        snapshot_is_sound(paxos, paxos.chosen, Ballot(0, 1))


def test_detects_client_not_notified_of_session_end() -> None:
    """The session was connected in the previous iteration."""
    _, core, session = leader_with_clients()
    tables = TableChecker(core)
    tables.are_sound([], {5: None, 6: None})
    core.machine.sessions.drop(core.machine.sessions[session])
    core.clients.unbind_session(session)
    with pytest.raises(AssertionError, match="is not told"):
        tables.are_sound([], {5: None, 6: None})
    tables.are_sound([(5, wire.Ended(session))], {5: None, 6: None})


def test_detects_learner_forgetting_known_peers() -> None:
    """The learner stops asking those peers, or has no link to them."""
    group = Group(1)
    group.leader()
    core = group.replicas[group.join("r2")]
    group.take(2)
    tables = TableChecker(core)
    tables.are_sound([], {}, core.known_peers.links(core.machine))
    core.known_peers.record_introduction(3, "r3", core.machine)
    core.known_peers._roster_changes = core.machine.roster.changes
    with pytest.raises(AssertionError, match=r"it never asks \{3\}"):
        tables.are_sound([], {})
    core.paxos.guides += (3,)
    with pytest.raises(AssertionError, match=r"it has no link with \{3\}"):
        tables.are_sound([], {})
    tables.are_sound([], {}, core.known_peers.links(core.machine))


# --- rounds and streams


class Quiet:
    """A fake leader of three replicas under ballot (2, 1), which ignores all messages."""

    def __init__(self) -> None:
        configuration = SimpleNamespace(ids=(1, 2, 3), quorum=2)
        self.paxos = SimpleNamespace(replica=1, ballot=Ballot(2, 1), leads=True, configuration=configuration)
        self._leader = SimpleNamespace(_streams=SimpleNamespace(try_accept=lambda source, forward: True))
        self.clients = SimpleNamespace(_links={5: SimpleNamespace(session=9)})

    def on_client_message(self, connection: int, message: Any, body: bytes) -> None:
        """Ignore the message."""

    def on_peer_message(self, source: int, message: Any) -> None:
        """Ignore the message."""


def _quiet() -> tuple[Any, RoundChecker]:
    core: Any = Quiet()
    return core, RoundChecker(core, lambda name: name == (9, 1, 1), {3})


def _beats(core: Any, rounds: RoundChecker, beat: int, *members: int) -> None:
    rounds.sent(Accept(core.paxos.ballot, 1, 1, b"", (), 0, 0, beat))
    for member in members:
        core.on_peer_message(member, Accepted(core.paxos.ballot, 0, 0, beat))


def test_alive_and_read_require_a_later_heartbeat_round() -> None:
    """A round already in progress may have reached its voters before the request arrived."""
    core, rounds = _quiet()
    alive, read = wire.Alive(9, 4), wire.Reply(2, 7, wire.Status.OK, True)
    rounds.sent(Accept(core.paxos.ballot, 1, 1, b"", (), 0, 0, 1))
    core.on_client_message(5, wire.Keepalive(9, 4), b"")
    core.on_client_message(5, wire.Call(9, 2, 7, 1, "locked", (), False), b"")
    core.on_peer_message(2, Accepted(core.paxos.ballot, 0, 0, 1))
    for words in ([(5, alive)], [(5, read)]):
        with pytest.raises(AssertionError, match=r"1 of .* have confirmed it"):
            rounds.says(words, [])
    with pytest.raises(AssertionError, match="was not asked"):
        rounds.says([], [(2, KeepaliveConfirmed(9, 5))])
    _beats(core, rounds, 2, 2)
    rounds.says([(5, alive), (5, read)], [(2, KeepaliveConfirmed(9, 4))])
    core.paxos.ballot = Ballot(3, 1)
    with pytest.raises(AssertionError, match="was not asked"):
        rounds.says([(5, alive)], [])


def test_reply_from_log_needs_no_heartbeat_round() -> None:
    core, rounds = _quiet()
    core.on_client_message(5, wire.Call(9, 1, 1, 1, "release", (), False), b"")
    rounds.says([(5, wire.Reply(1, 1, wire.Status.OK, None))], [])


def test_forward_stream_has_no_gaps_and_one_ballot_and_incarnation() -> None:
    core, rounds = _quiet()
    takes = core._leader._streams.try_accept
    assert takes(2, Forward(7, 0, ()))
    assert takes(2, Forward(7, 1, ()))
    with pytest.raises(AssertionError, match="and has taken"):
        takes(2, Forward(7, 3, ()))
    core.paxos.ballot = Ballot(3, 1)
    with pytest.raises(AssertionError, match="and has taken None"):
        takes(2, Forward(7, 2, ()))
    with pytest.raises(AssertionError, match="of a former life"):
        rounds.sent(Forward(3, 0, ()))


# --- leases


def test_lease_starts_at_acknowledged_keepalive() -> None:
    seen = LeaseChecker()
    seen.says(1, encode(wire.Open(b"n", 2000, "", "")), 10.0)
    seen.says(2, encode(wire.Open(b"n", 2000, "", "")), 10.9)
    session: Any = SimpleNamespace(id=9, _lease=SimpleNamespace(_deadline=11.9, ttl_s=2.0))
    seen.heard(wire.Opened(b"n", 9, 2000), session)
    session._lease._deadline = 12.8
    with pytest.raises(AssertionError, match=r"it counts from 10\.0"):
        seen.heard(wire.Opened(b"n", 9, 2000), session)
    seen.says(2, encode(wire.Keepalive(9, 1)), 11.0)
    seen.says(2, encode(wire.Keepalive(9, 2)), 11.5)
    seen.heard(wire.Alive(9, 1), session)
    session._lease._deadline = 13.4
    with pytest.raises(AssertionError, match=r"it counts from 11\.0"):
        seen.heard(wire.Alive(9, 1), session)


def test_detects_call_after_detach_on_same_connection() -> None:
    """It is allowed on a new connection, where the Detach is resent too."""
    seen = LeaseChecker()
    call = encode(wire.Call(9, 0, 1, 4, "set", (), False))
    seen.says(1, call, 0.0)
    seen.says(1, encode(wire.Detach(9, 4)), 0.0)
    with pytest.raises(AssertionError, match="behind its Detach"):
        seen.says(1, call, 0.0)
    seen.says(2, call, 0.0)
