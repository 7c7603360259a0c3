# SPDX-License-Identifier: Apache-2.0
"""Checks each network client's access rights against docs/security.md, independently of the product's code.

An unauthorized client is not served, an authorized one is never refused, and each refusal has the right code.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from dthreading.wire import messages
from dthreading.wire.auth.grants import Grant, key_of
from dthreading.wire.auth.keys import Key, Keys
from tests.faults.sim.checkers.log_monitor import Watch
from tests.faults.sim.clients.network_clients import EPOCH_S, Guest, certificate_of, until

if TYPE_CHECKING:
    import random

    from tests.faults.sim.clients.threads import Outcome
    from tests.faults.sim.core.host import Host
    from tests.faults.sim.core.kernel import Kernel

SERVED_ON_US: Final = 1_200_000
"""So long at most somebody is served on whose right has ended: "within a second", and a moment for the last words."""

SKEW_S: Final = 0.5
"""The replicas' clocks show the time to within that."""


class Rightful:
    """The simulation's secrets and files, and the judge of what is made of them.

    Args:
        ends_s: when the grant ends that does.

    """

    def __init__(self, kernel: Kernel, hosts: dict[int, Host], rng: random.Random, ends_s: float) -> None:
        self.kernel = kernel
        self._hosts = hosts
        self.ends_s = ends_s
        self.former, self.first, self.second, self.foreign = (rng.randbytes(32) for _ in range(4))
        self.present = self.first
        """What the files of clients hold, and what their grants are made of."""
        self._skews = {replica: rng.uniform(-SKEW_S, SKEW_S) for replica in hosts}
        self._files = {replica: [(0, Keys.of(self.first))] for replica in hosts}
        """Of each replica: since when its file has held what."""
        self._dialed: dict[int, tuple[Guest, Key]] = {}
        self._guests: dict[str, Guest] = {}
        self._sessions: dict[int, Guest] = {}

    # --- the files

    def file(self, replica: int) -> Keys:
        """What stands in that replica's file."""
        return self._files[replica][-1][1]

    def write(self, replica: int, keys: Keys) -> None:
        """And what stands there from now on."""
        self._files[replica].append((self.kernel.now_us, keys))

    def clock_s(self, replica: int) -> float:
        """What its clock shows, in seconds since 1970."""
        return EPOCH_S + self._skews[replica] + self.kernel.now_us / 1e6

    def key(self, guest: Guest) -> Key:
        """What stands in that guest's file now."""
        secret = {
            "a secret that is replaced": self.first,
            "a former secret": self.former,
            "a grant of a former secret": self.former,
            "another group's secret": self.foreign,
        }.get(guest.what, self.present)
        whole, kind = Key.of(secret), guest.kind
        if not kind.granted:
            return whole
        end = until(self.ends_s) if guest.what == "a grant that ends" else ""
        certificate = certificate_of(whole.group).text.removeprefix("tls ")
        text = str(Grant(whole.group, guest.name, kind.granted, kind.patterns, end, certificate))
        return Key(key_of(text, secret), whole.group, text)

    # --- the judge

    def dialed(self, connection: int, guest: Guest, key: Key) -> None:
        """With that key."""
        self._dialed[connection] = guest, key
        self._guests[guest.name] = guest

    def _has_right(self, guest: Guest, group: str, keys: Keys, clock_s: float) -> bool:
        """By a file that holds these, at that time."""
        in_time = guest.what != "a grant that ends" or clock_s < self.ends_s
        known = any(key.group == group for key in keys.all)
        return guest.kind.begins and in_time and known and guest.name not in keys.revoked

    def let_in(self, replica: int, connection: int, keys: Keys | None) -> None:
        """Its handshake is done there, where these keys are in force."""
        guest, key = self._dialed[connection]
        assert keys is not None
        # Whom a namespace alone keeps out is let in, and hears of it when he names one.
        right = self._has_right(guest, key.group, keys, self.clock_s(replica)) or guest.what == "a grant for others"
        assert right, f"replica {replica} lets in {guest.name}, who has {guest.what}"
        self.kernel.seen[f"guest: let in with {guest.what}"] += 1

    def serves(self, replica: int, connection: int) -> None:
        """The core hears that guest."""
        guest, key = self._dialed[connection]
        now_us, well_us = self.kernel.now_us, self._hosts[replica].well_since_us
        then_us = now_us - SERVED_ON_US
        if well_us is None or well_us > then_us or guest.what == "a grant for others":
            return  # it had no time to look
        keys = next(keys for since_us, keys in reversed(self._files[replica]) if since_us <= then_us)
        assert self._has_right(guest, key.group, keys, self.clock_s(replica) - SERVED_ON_US / 1e6), (
            f"replica {replica} still serves {guest.name}, who has {guest.what}"
        )

    def refused(self, guest: Guest, error: Exception) -> None:
        """That is what its call came to."""
        assert guest.kind.refused is not None, f"{guest.name} has {guest.what}, and is refused: {error}"
        group = self.key(guest).group
        clocks = {replica: self.clock_s(replica) for replica in self._hosts}
        somewhere = [not self._has_right(guest, group, self.file(replica), now_s) for replica, now_s in clocks.items()]
        assert any(somewhere) or guest.what == "a grant for others" or not guest.kind.begins, (
            f"{guest.name} still has {guest.what}, and is refused: {error}"
        )
        assert type(error) is guest.kind.refused, f"{guest.name}, who has {guest.what}, hears {error!r}"
        self.kernel.seen[f"guest: refused with {guest.what}"] += 1

    def went_beyond(self, guest: Guest, outcome: Outcome) -> None:
        """It has used an object of a namespace that it was not granted."""
        refused = outcome.how == "error" and outcome.value == "not_allowed"
        assert refused or outcome.how in {"lost", "refused"}, f"{guest.name} looks into other namespaces: {outcome}"
        self.kernel.seen["guest: refused one object"] += refused

    def logged(self, command: Any, opened: list[int]) -> None:
        """That is in the log, and has opened these sessions."""
        if isinstance(command, messages.Open) and command.label in self._guests:
            guest = self._guests[command.label]
            assert guest.kind.begins, f"the log knows {guest.name}, who has {guest.what}"
            self._sessions.update(dict.fromkeys(opened, guest))
        elif isinstance(command, messages.Attach) and (guest := self._sessions.get(command.session)):  # type: ignore[assignment]
            assert command.namespace == guest.kind.namespace, f"{guest.name} is in the log with {command}"


class GuardedWatch(Watch):
    """Shows the judge of rights what the log holds, too."""

    rightful: Rightful

    def _witness(self, entry: Any, command: Any, effects: Any) -> None:
        super()._witness(entry, command, effects)
        self.rightful.logged(command, [session for session, _ in effects.opened])
