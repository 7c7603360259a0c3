# SPDX-License-Identifier: Apache-2.0
"""Simulations with authenticating network clients, and a regression that one of them found."""

import logging
from types import SimpleNamespace
from typing import Any

import pytest

from dthreading.wire.auth.grants import Grant, key_of
from dthreading.wire.auth.handshake import Binding, Connector
from dthreading.wire.auth.keys import Key, Keys
from dthreading.wire.codec import decode, encode, frame
from dthreading.wire.messages import BoundChallenge, ConnectorRole, GrantHello, Hello, Message, Proof, Welcome
from replicas.daemon.sockets.clients import Clients
from replicas.daemon.sockets.connections import Outgoing, shared_buffer
from tests.faults.sim.clients.network_clients import SOMETIMES, certificate_of
from tests.faults.sim.group.authenticating_replica import File, Wire
from tests.faults.sim.group.plan import GUARDED_EVERY, GUARDED_FIRST
from tests.faults.sim.runner import DRAWN, Options, run_group

OLD, NEW = b"o" * 32, b"n" * 32


class Door:
    """A connection to a replica's `Clients`, and the secret file that they read."""

    def __init__(self, binding: Binding) -> None:
        self.keys = Keys.of(OLD)
        self.file = File(lambda: self.keys)
        self.complaints: list[tuple[int, str]] = []
        self.heard: list[Any] = []
        host: Any = SimpleNamespace(
            set_client_rights=lambda *_: None,
            now_s=lambda: 0.0,
            on_connection_accepted=lambda: None,
            welcome=lambda: Welcome("c", 1, "", ()),
            client_gone=lambda _: None,
        )
        limiter: Any = SimpleNamespace(warn=lambda _, why, level=logging.WARNING: self.complaints.append((level, why)))
        self.outgoing = Outgoing(lambda _: None)
        clients = Clients(host, self.outgoing, self.file, limiter, 10)
        self.wire = Wire(lambda body: self.heard.append(decode(body)), binding=binding)
        self.wire.protocol = clients.accept()
        self.wire.protocol.connection_made(self.wire)

    def say(self, message: Hello | GrantHello | Proof) -> Message | None:
        """Send a message, and return the answer or None."""
        data = frame(encode(message))
        shared_buffer[: len(data)] = data
        self.wire.protocol.buffer_updated(len(data))
        self.outgoing.flush()
        return self.heard.pop() if self.heard else None


def _granted() -> Key:
    group = Key.of(OLD).group
    text = str(Grant(group, "7", certificate=certificate_of(group).text.removeprefix("tls ")))
    return Key(key_of(text, OLD), group, text)


@pytest.mark.parametrize(
    ("key", "then", "why"),
    [
        (Key.of(OLD), Keys.of(NEW), "its secret was replaced"),
        (_granted(), Keys.of(OLD)._replace(revoked=frozenset({"7"})), "the grant 7 was revoked"),
        (_granted(), Keys.of(OLD, NEW), ""),
    ],
)
def test_secret_file_change_applies_to_handshake_in_progress(key: Key, then: Keys, why: str) -> None:
    """Otherwise a client in mid-handshake when the file was reread could stay connected indefinitely."""
    binding = certificate_of(key.group)
    door, connector = Door(binding), Connector(ConnectorRole.CLIENT, key, bytes(16))
    challenge = door.say(connector.hello(binding))
    assert isinstance(challenge, BoundChallenge)
    door.keys = then
    assert door.file.reload()
    answer = door.say(connector.answer_challenge(challenge))
    assert (answer is None) == door.wire.ended == bool(why)
    said = [(level, line.partition(": ")[2]) for level, line in door.complaints]
    assert said == ([(logging.INFO, why)] if why else []), "a refusal that the operator intended is not a warning"


def test_authentication_scenario_reaches_coverage_goals() -> None:
    """This uses one simulation that is always run."""
    seen = run_group(GUARDED_FIRST).kernel.seen
    assert not [what for what in SOMETIMES if not seen[what]]


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.deep) for seed in range(1, 6))])
def test_revocation_in_one_file_holds_on_every_replica_after_its_line_is_removed(seed: int) -> None:
    assert run_group(seed, Options("revocations")).kernel.seen["revocation: its line was removed"]


def test_only_some_seeds_have_network_clients() -> None:
    """The other seeds are unaffected."""
    guarded = [seed for seed in range(20 * GUARDED_EVERY) if DRAWN.plan(seed).visits]
    assert len(guarded) > 10
    assert {seed % GUARDED_EVERY for seed in guarded} == {GUARDED_FIRST}


@pytest.mark.deep
def test_same_seed_gives_same_trace() -> None:
    """Keys, nonces and dates are also derived from the seed."""
    assert run_group(GUARDED_FIRST).kernel.trace == run_group(GUARDED_FIRST).kernel.trace


@pytest.mark.deep
def test_revocation_during_a_change_of_secret_reaches_every_replica() -> None:
    """The simulation ends only once the revoked grant is refused."""
    assert all(guest.finished for guest in run_group(800211483).guests)
