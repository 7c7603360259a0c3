# SPDX-License-Identifier: Apache-2.0
"""Forms a new group, without I/O: turns a list of addresses into one configuration that is durable on all of them.

An empty replica cannot tell by itself whether its group is new, or whether it has lost its disk. The difference
matters. A replica that has lost its disk has forgotten its promises, and its vote could let two values be chosen for
one slot. So each directory gets an *incarnation*, a random identity, when it is formatted, and the configuration lists
the incarnations of its members. A replica whose data is gone finds another incarnation in its place. It never votes,
and has to be replaced under a new id.

Each replica is EMPTY, then PREPARED (the configuration is on its disk), then FORMED (it is on everybody's). Only a
FORMED replica votes. Every replica sends its status to every other, repeatedly until it is formed, and in answer to one
that is not:

    EMPTY -> PREPARED    the first of the list, once all others report EMPTY: it makes the configuration;
                         the others, once they receive a configuration that has their own incarnation
    PREPARED -> FORMED   once every other member reports PREPARED with the same configuration, or one reports FORMED

A status is durable before it is sent. So any replica, the first included, may crash at any point, and sends the same
status afterwards.

On disk, the *formation* is one byte for the phase, followed by the encoded configuration.
"""

from dataclasses import dataclass, field
from enum import IntEnum
from typing import Final, NamedTuple

from dthreading.wire.admin.status import DISK_RUNBOOK
from replicas.paxos.values import Configuration, Member, decode_configuration, encode_configuration

STATUS_MS: Final = 200
"""How often a replica sends its status until the group is formed."""

UNFORMED: Final = Configuration(cluster="", epoch=0, members=(), settings=b"")
"""The placeholder in the status of a replica that has no configuration yet."""


class Phase(IntEnum):
    """How far a replica has come in forming the group."""

    EMPTY = 0
    PREPARED = 1
    FORMED = 2


class FormationStatus(NamedTuple):
    """A message from every replica to every other, with the sender's `Phase`, list of members and configuration."""

    phase: int
    """The value of a `Phase`. It is a plain int on the wire, so compare it with `==`."""
    addresses: tuple[str, ...]
    incarnation: bytes
    configuration: Configuration


@dataclass(slots=True)
class FormationOutput:
    """The shell's next actions, in the order of the fields.

    No message of this or a later output may be sent before `persist` is durable.
    """

    persist: bytes | None = None
    """The formation that is to replace the one in the directory's identity."""
    send: list[tuple[int, FormationStatus]] = field(default_factory=list)
    formed: Configuration | None = None
    """The configuration, once the group exists and this replica may vote in it. It is reported once."""
    refused: str | None = None
    """A sentence for the operator if this replica can never be part of the group. No output follows it."""
    notice: str | None = None
    """The problem that keeps the group from forming, if only the operator can fix it. It is reported when it changes.
    """


class Formation:
    """One replica's part in forming a group. The shell calls `step` and `tick`, then `take`.

    A replica that is formed goes on answering those that are not.

    Args:
        addresses: all members in the order of the operator's list; ids are 1..n in that order.
        replica: this one's id.
        incarnation: what was drawn when this directory was formatted.
        formation: what the directory holds from an earlier `persist`, or None.
        cluster: a fresh random name, used if this replica draws up the configuration.
        settings: the state machine's settings, also used only if this replica draws up the configuration.

    """

    def __init__(
        self,
        *,
        addresses: tuple[str, ...],
        replica: int,
        incarnation: bytes,
        formation: bytes | None,
        cluster: str,
        settings: bytes,
        now_ms: int,
    ) -> None:
        assert 1 <= replica <= len(addresses)
        assert cluster
        self.replica = replica
        self.phase = Phase.EMPTY
        self.configuration = UNFORMED
        self._addresses = addresses
        self._incarnation = incarnation
        self._cluster = cluster
        self._settings = settings
        self._heard: dict[int, FormationStatus] = {}  # the latest status of each other replica
        self._output = FormationOutput()
        self._last_notice: str | None = None
        self._refused = False  # then it sends nothing more
        self._next_status_ms = now_ms
        if formation is not None:
            self._recover(formation)
        self._advance()

    def _recover(self, formation: bytes) -> None:
        """Continues from the phase and configuration that an earlier process has stored."""
        self.phase = Phase(formation[0])
        self.configuration = _stored_configuration(formation)
        # The stored configuration decides this replica's id, even if the operator's list has changed since.
        own = [member.id for member in self.configuration.members if member.incarnation == self._incarnation]
        assert len(own) == 1, "a directory's configuration does not name its own incarnation"
        self.replica = own[0]
        if self.phase is Phase.FORMED:
            self._output.formed = self.configuration

    # --- what the shell calls ---------------------------------------------------------------------------------------

    def step(self, source: int, message: FormationStatus) -> None:
        """Handles the status of replica `source`."""
        if self._refused or source not in self._others():
            return
        self._heard[source] = message
        if message.phase < self.phase:  # the sender is behind, and our status may let it advance
            self._output.send.append((source, self._status()))
        self._advance()

    def tick(self, now_ms: int) -> None:
        """Resends this replica's status if that is due. To be called no later than `wake_ms`."""
        if self._refused or self.phase is Phase.FORMED or now_ms < self._next_status_ms:
            return
        self._next_status_ms = now_ms + STATUS_MS
        self._send_status_to_all()

    @property
    def wake_ms(self) -> int | None:
        """When tick() is due; None when it is not needed any more."""
        if self._refused or self.phase is Phase.FORMED:
            return None
        return self._next_status_ms

    def take(self) -> FormationOutput:
        """Returns the actions that have become due since the last call."""
        output, self._output = self._output, FormationOutput()
        return output

    # --- from phase to phase ------------------------------------------------------------------------------------------

    def _advance(self) -> None:
        """Advances as far as the known statuses allow, which may be through both transitions at once."""
        if self.phase is Phase.EMPTY:
            self._advance_from_empty()
        if self.phase is Phase.PREPARED:
            self._advance_from_prepared()

    def _advance_from_empty(self) -> None:
        """Adopts another replica's configuration. If all have reported and none has one, the first makes it."""
        for status in self._heard.values():
            if status.phase > Phase.EMPTY:
                self._adopt(status.configuration)
                return
        if len(self._heard) < len(self._others()):
            return
        if mistake := self._setup_mistake():
            self._notice(mistake)
        elif self.replica == 1:  # the first of the list
            self._enter_phase(Phase.PREPARED, self._first_configuration())

    def _setup_mistake(self) -> str | None:
        """Returns a message for the operator unless all replicas have the same list and distinct incarnations."""
        for other in self._others():
            if self._heard[other].addresses != self._addresses:
                theirs = ", ".join(self._heard[other].addresses)
                ours = ", ".join(self._addresses)
                return (
                    f"Replica {other} was started with the members {theirs}, this one with {ours}: all must be given"
                    " the same list."
                )
        incarnations = [self._incarnation, *(status.incarnation for status in self._heard.values())]
        if len(set(incarnations)) < len(incarnations):
            return (
                "Two replicas were started with copies of one data directory: clear all but one of them, and start"
                " those replicas again."
            )
        return None

    def _first_configuration(self) -> Configuration:
        incarnations = {other: status.incarnation for other, status in self._heard.items()}
        incarnations[self.replica] = self._incarnation
        members = tuple(Member(i, address, incarnations[i]) for i, address in enumerate(self._addresses, 1))
        return Configuration(cluster=self._cluster, epoch=1, members=members, settings=self._settings)

    def _adopt(self, configuration: Configuration) -> None:
        """Adopts another replica's configuration if it has our incarnation under our id."""
        own = [member for member in configuration.members if member.id == self.replica]
        if not own or own[0].incarnation != self._incarnation:
            self._refuse(data_gone_message(configuration.cluster, self.replica))
        elif tuple(configuration.addresses.values()) != self._addresses:
            theirs = ", ".join(configuration.addresses.values())
            self._notice(
                f"The group is being formed with the members {theirs}, but this replica was started with"
                f" {', '.join(self._addresses)}: all must be given the same list."
            )
        else:
            self._enter_phase(Phase.PREPARED, configuration)

    def _advance_from_prepared(self) -> None:
        """Becomes FORMED once all members are known to have our configuration. Otherwise reports what prevents that."""
        agreeing = [
            status
            for status in self._heard.values()
            if status.phase > Phase.EMPTY and status.configuration == self.configuration
        ]
        is_any_formed = any(status.phase == Phase.FORMED for status in agreeing)  # that one knows that all have it
        if is_any_formed or len(agreeing) == len(self._others()):
            self._enter_phase(Phase.FORMED, self.configuration)
            self._output.formed = self.configuration
        else:
            self._report_mismatches()

    def _report_mismatches(self) -> None:
        """Tells the operator of members whose data directories do not fit our configuration."""
        mismatches = []
        for other, status in self._heard.items():
            if status.phase > Phase.EMPTY and status.configuration.cluster != self.configuration.cluster:
                mismatches.append(
                    f"Replica {other} belongs to the group {status.configuration.cluster}, this one to"
                    f" {self.configuration.cluster}: one of them has another group's data directory."
                )
            elif status.phase == Phase.EMPTY and status.incarnation != self._member(other).incarnation:
                mismatches.append(
                    f"Replica {other} lost its data while the group was being formed: unless another member is formed"
                    " already, clear the data directories of all members and start them again."
                )
        if mismatches:
            self._notice(" ".join(mismatches))

    def _enter_phase(self, phase: Phase, configuration: Configuration) -> None:
        assert phase > self.phase
        self.phase = phase
        self.configuration = configuration
        self._output.persist = bytes([phase]) + encode_configuration(configuration)
        self._last_notice = None
        self._output.send.clear()  # those statuses are out of date
        self._send_status_to_all()

    def _others(self) -> list[int]:
        ids = self.configuration.ids
        if not ids:  # there is no configuration yet
            ids = tuple(range(1, len(self._addresses) + 1))
        return [other for other in ids if other != self.replica]

    def _member(self, replica: int) -> Member:
        return next(member for member in self.configuration.members if member.id == replica)

    # --- output -------------------------------------------------------------------------------------------------------

    def _status(self) -> FormationStatus:
        return FormationStatus(int(self.phase), self._addresses, self._incarnation, self.configuration)

    def _send_status_to_all(self) -> None:
        status = self._status()
        self._output.send += [(other, status) for other in self._others()]

    def _refuse(self, message: str) -> None:
        self._refused = True
        self._output.send.clear()
        self._output.refused = message

    def _notice(self, message: str) -> None:
        if message != self._last_notice:
            self._last_notice = message
            self._output.notice = message


def data_gone_message(cluster: str, replica: int) -> str:
    """The message for an empty replica that was started in the place of an existing member."""
    return (
        f"The group {cluster} exists already, and this replica's data directory is empty: the data of replica {replica}"
        f" is gone, so it must not vote again, and is to be replaced under a new id, as {DISK_RUNBOOK} explains:"
        f" start it with --join and the address of another member, and --replace {replica}."
    )


def addresses_in(formation: bytes) -> tuple[str, ...]:
    """The addresses of the group that a directory's formation names, in the order of their ids."""
    return tuple(member.address for member in _stored_configuration(formation).members)


def _stored_configuration(formation: bytes) -> Configuration:
    return decode_configuration(formation[1:])  # after the byte of the phase
