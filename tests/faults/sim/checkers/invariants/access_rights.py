# SPDX-License-Identifier: Apache-2.0
"""Checks each network client's access rights against docs/security.md, independently of the product's code.

An unauthorized client is not served, an authorized one is never refused, and each refusal has the right code.
"""

from typing import TYPE_CHECKING, Any, Final

from dthreading.wire import messages
from dthreading.wire.auth.grants import Grant, key_of
from dthreading.wire.auth.keys import Key, Keys
from replicas.machine.log_commands import Revoke
from tests.faults.sim.checkers.log_monitor import LogMonitor
from tests.faults.sim.clients.network_clients import EPOCH_S, Guest, certificate_of, until

if TYPE_CHECKING:
    import random

    from tests.faults.sim.clients.threads import Outcome
    from tests.faults.sim.core.host import Host
    from tests.faults.sim.core.kernel import Kernel

SERVED_ON_US: Final = 1_200_000
"""How long a client may still be served after its access ended: the documented second, plus messages in flight."""

SKEW_S: Final = 0.5
"""The maximum error of the replicas' clocks."""


class AccessRights:
    """The simulation's secrets and secret files, and the checks of how they are used.

    Args:
        ends_s: when the expiring grant expires.

    """

    def __init__(self, kernel: Kernel, hosts: dict[int, Host], rng: random.Random, ends_s: float) -> None:
        self.kernel = kernel
        self._hosts = hosts
        self.ends_s = ends_s
        self.former, self.first, self.second, self.foreign = (rng.randbytes(32) for _ in range(4))
        self.present = self.first
        """The secret in the clients' files, from which their grants are derived."""
        self._skews = {replica: rng.uniform(-SKEW_S, SKEW_S) for replica in hosts}
        self._files = {replica: [(0, Keys.of(self.first))] for replica in hosts}
        """For each replica, the successive contents of its file and since when."""
        self._dialed: dict[int, tuple[Guest, Key]] = {}
        self._guests: dict[str, Guest] = {}
        self._sessions: dict[int, Guest] = {}
        self.revoked_at: dict[str, int] = {}
        """For each grant that the log revokes, the first slot that does."""

    # --- the files

    def file(self, replica: int) -> Keys:
        """Return the current contents of a replica's secret file."""
        return self._files[replica][-1][1]

    def write(self, replica: int, keys: Keys) -> None:
        """Replace the contents of a replica's secret file."""
        self._files[replica].append((self.kernel.now_us, keys))

    def clock_s(self, replica: int) -> float:
        """Return a replica's wall clock, in seconds since 1970."""
        return EPOCH_S + self._skews[replica] + self.kernel.now_us / 1e6

    def key(self, guest: Guest) -> Key:
        """Return the key that a guest currently has."""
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

    # --- checks

    def dialed(self, connection: int, guest: Guest, key: Key) -> None:
        """Record that a guest has opened a connection with that key."""
        self._dialed[connection] = guest, key
        self._guests[guest.name] = guest

    def _has_right(self, guest: Guest, group: str, keys: Keys, clock_s: float) -> bool:
        """Return whether a guest has access, given these keys and this time."""
        in_time = guest.what != "a grant that ends" or clock_s < self.ends_s
        known = any(key.group == group for key in keys.all)
        return guest.kind.begins and in_time and known and guest.name not in keys.revoked

    def _check_not_revoked(self, replica: int, guest: Guest, applied: int) -> None:
        slot = self.revoked_at.get(guest.name)
        assert slot is None or applied < slot, f"replica {replica} has applied the revocation, and serves {guest.name}"

    def let_in(self, replica: int, connection: int, keys: Keys | None, applied: int) -> None:
        """Check a completed handshake against the keys in force on the replica."""
        guest, key = self._dialed[connection]
        assert keys is not None
        self._check_not_revoked(replica, guest, applied)
        # A guest that is excluded only by its namespace is admitted, and refused when it names one.
        right = self._has_right(guest, key.group, keys, self.clock_s(replica)) or guest.what == "a grant for others"
        assert right, f"replica {replica} lets in {guest.name}, who has {guest.what}"
        self.kernel.seen[f"guest: let in with {guest.what}"] += 1

    def serves(self, replica: int, connection: int, applied: int) -> None:
        """Check that a guest whose message reaches the core still has access."""
        guest, key = self._dialed[connection]
        self._check_not_revoked(replica, guest, applied)
        now_us, well_us = self.kernel.now_us, self._hosts[replica].well_since_us
        then_us = now_us - SERVED_ON_US
        if well_us is None or well_us > then_us or guest.what == "a grant for others":
            return  # the replica has had no time to reread its file
        keys = next(keys for since_us, keys in reversed(self._files[replica]) if since_us <= then_us)
        assert self._has_right(guest, key.group, keys, self.clock_s(replica) - SERVED_ON_US / 1e6), (
            f"replica {replica} still serves {guest.name}, who has {guest.what}"
        )

    def refused(self, guest: Guest, error: Exception) -> None:
        """Check that a guest was refused for a valid reason, with the right error."""
        assert guest.kind.refused is not None, f"{guest.name} has {guest.what}, and is refused: {error}"
        group = self.key(guest).group
        clocks = {replica: self.clock_s(replica) for replica in self._hosts}
        somewhere = [not self._has_right(guest, group, self.file(replica), now_s) for replica, now_s in clocks.items()]
        somewhere.append(guest.name in self.revoked_at)
        assert any(somewhere) or guest.what == "a grant for others" or not guest.kind.begins, (
            f"{guest.name} still has {guest.what}, and is refused: {error}"
        )
        assert type(error) is guest.kind.refused, f"{guest.name}, who has {guest.what}, hears {error!r}"
        self.kernel.seen[f"guest: refused with {guest.what}"] += 1

    def went_beyond(self, guest: Guest, outcome: Outcome) -> None:
        """Check that a guest's call in a namespace outside its grant was refused."""
        refused = outcome.how == "error" and outcome.value == "not_allowed"
        assert refused or outcome.how in {"lost", "refused"}, f"{guest.name} looks into other namespaces: {outcome}"
        self.kernel.seen["guest: refused one object"] += refused

    def logged(self, command: Any, opened: list[int]) -> None:
        """Check that a command in the log, which opened these sessions, was allowed."""
        if isinstance(command, messages.Open) and command.label in self._guests:
            guest = self._guests[command.label]
            assert guest.kind.begins, f"the log knows {guest.name}, who has {guest.what}"
            self._sessions.update(dict.fromkeys(opened, guest))
        elif isinstance(command, messages.Attach) and (guest := self._sessions.get(command.session)):  # type: ignore[assignment]
            assert command.namespace == guest.kind.namespace, f"{guest.name} is in the log with {command}"


class AccessMonitor(LogMonitor):
    """A log monitor that also passes each command to the access checks."""

    access_rights: AccessRights

    def _witness(self, entry: Any, command: Any, effects: Any) -> None:
        super()._witness(entry, command, effects)
        if isinstance(command, Revoke):
            self.access_rights.revoked_at.setdefault(command.grant_id, entry.slot)
        self.access_rights.logged(command, [session for session, _ in effects.opened])
