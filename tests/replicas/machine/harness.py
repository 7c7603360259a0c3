# SPDX-License-Identifier: Apache-2.0
"""Test harness without I/O: a state machine with a log, and clients that send it wire commands."""

import itertools
from typing import Any, ClassVar

from dthreading.errors import from_wire
from dthreading.wire import messages as wire
from dthreading.wire.messages import Lifetime, Reply, Status
from dthreading.wire.versions import MACHINE_VERSION
from replicas.machine import log_commands
from replicas.machine.core import Effects, Machine
from replicas.objects.base import Refused
from replicas.objects.machine_limits import Limits
from replicas.paxos.values import Ballot, Configuration, Entry, EntryKind, encode_ballot


class Parked:
    """What `Client.call` returns when the call waits."""

    def __repr__(self) -> str:
        return "PARKED"


PARKED = Parked()
_PLAIN_FIELDS = {"replies", "news", "ran"}


def new_machine(version: int = MACHINE_VERSION) -> Machine:
    """An empty machine. `Machine()` has the first version, as a stored group without settings does."""
    machine = Machine()
    machine.set_limits(settings_of(machine_version=version))
    return machine


def settings_of(*, machine_version: int = MACHINE_VERSION, **limits: int) -> bytes:
    """The settings of a configuration with these limits."""
    return Limits(machine_version=machine_version, **limits).to_settings()


class Bench:
    """One machine, its log, and the messages for each session. Without `machine`, it starts with an empty one."""

    recorded_logs: ClassVar[list[list[Entry]] | None] = None
    """Collects the log of each instance, for `replay_plugin`."""

    def __init__(self, machine: Machine | None = None) -> None:
        self.machine = machine or new_machine()
        self.log: list[Entry] = []
        if self.recorded_logs is not None:
            self.recorded_logs.append(self.log)
        self.heard: dict[int, list[Any]] = {}
        self.last = Effects()

    def apply(self, value: bytes, kind: int = EntryKind.COMMAND) -> Effects:
        entry = Entry(self.machine.applied + 1, Ballot(1, 1), kind, value)
        self.log.append(entry)
        self.last = self.machine.apply(entry)
        assert not self.last.faults, self.last.faults
        assert not self.last.is_plain or vars(self.last).keys() <= _PLAIN_FIELDS, "a replica would skip an effect"
        for session, message in self.last.replies:
            self.heard.setdefault(session, []).append(message)
        return self.last

    def do(self, command: Any) -> Effects:
        return self.apply(log_commands.codec.encode(command))

    def leads(self, round: int = 1, replica: int = 1) -> None:
        self.apply(encode_ballot(Ballot(round, replica)), EntryKind.LEADS)

    def open(self, label: str = "", namespace: str = "n", ttl_ms: int = 10_000) -> Client:
        nonce = f"nonce {self.machine.applied}".encode()
        effects = self.do(wire.Open(nonce, ttl_ms, namespace, label))
        ((session, _),) = effects.opened
        return Client(self, session, nonce)

    def expire(self, client: Client) -> Effects:
        known = self.machine.sessions[client.id]
        return self.do(log_commands.Expire(client.id, known.epoch, *self.machine.ballot_in_force))

    def object(self, name: str, namespace: str = "n") -> Any:
        return self.machine.registry.objects.get((namespace, name))

    def mark_broken(self, name: str) -> None:
        """Puts the object into quarantine, but leaves its waiters and handles as they are."""
        broken = self.object(name)
        broken.fault = Refused("internal", "it broke")
        self.machine.registry.broken.add(broken.number)


class Client:
    """One session. `call` returns the reply's value or PARKED, and uses a new call slot unless it is given one."""

    def __init__(self, bench: Bench, session: int, nonce: bytes) -> None:
        self.bench = bench
        self.id = session
        self.nonce = nonce
        self.call_slots = itertools.count(100)
        self.handles = itertools.count(1)
        self.numbers: dict[int, int] = {}
        self.last: tuple[int, int] = (0, 0)

    def attach(
        self, kind: str, name: str, *arguments: Any, lifetime: int = Lifetime.NAMED, create: bool = True,
        namespace: str = "n",
    ) -> Handle:  # fmt: skip
        handle = next(self.handles)
        self.bench.do(wire.Attach(self.id, handle, namespace, name, kind, arguments, int(lifetime), create))
        return Handle(self, handle)

    def call(
        self, handle: int, operation: str, *arguments: Any, call_slot: int | None = None, tell: bool = False
    ) -> Any:
        call_slot = next(self.call_slots) if call_slot is None else call_slot
        number = self.numbers[call_slot] = self.numbers.get(call_slot, 0) + 1
        self.last = (call_slot, number)
        self.bench.do(wire.Call(self.id, call_slot, number, handle, operation, arguments, tell))
        return self.outcome((call_slot, number))

    def again(self, handle: int, operation: str, *arguments: Any, call: tuple[int, int]) -> list[Any]:
        """Sends a duplicate of a call, and returns the messages that answer it."""
        before = len(self.heard)
        self.bench.do(wire.Call(self.id, *call, handle, operation, arguments, False))
        return self.heard[before:]

    def withdraw(self, call: tuple[int, int], *, undo: bool = False) -> Any:
        self.bench.do(wire.Withdraw(self.id, *call, undo))
        return self.outcome(call)

    def acknowledge(self, *calls: tuple[int, int]) -> None:
        self.bench.do(wire.Acknowledge(self.id, calls))

    def close(self) -> Effects:
        return self.bench.do(wire.Close(self.id))

    @property
    def heard(self) -> list[Any]:
        return self.bench.heard.setdefault(self.id, [])

    def outcome(self, call: tuple[int, int]) -> Any:
        """Returns the call's result or raises its error. Returns PARKED if there is no reply yet."""
        for message in reversed(self.heard):
            if isinstance(message, Reply) and (message.call_slot, message.number) == call:
                if message.status == Status.ERROR:
                    raise from_wire(*message.value)
                if message.status == Status.OK:
                    return message.value
        return PARKED


class Handle:
    """An attached object: `lock.acquire(True, 1)` calls that operation."""

    def __init__(self, client: Client, number: int) -> None:
        self.client = client
        self.number = number

    def __getattr__(self, operation: str) -> Any:
        return lambda *arguments, **how: self.client.call(self.number, operation, *arguments, **how)

    def parked(self, operation: str, *arguments: Any) -> Any:
        """Makes a call that must wait, and returns its `Pending`."""
        assert self.client.call(self.number, operation, *arguments) is PARKED
        return Pending(self.client, self.client.last)

    def detach(self) -> None:
        self.client.bench.do(wire.Detach(self.client.id, self.number))


class Pending:
    """A call that was parked."""

    def __init__(self, client: Client, call: tuple[int, int]) -> None:
        self.client = client
        self.call = call

    @property
    def waits(self) -> bool:
        call_slot = self.client.bench.machine.sessions[self.client.id].call_slots[self.call[0]]
        return call_slot.number == self.call[1] and call_slot.waiter is not None

    def outcome(self) -> Any:
        return self.client.outcome(self.call)

    def withdraw(self, *, undo: bool = False) -> Any:
        return self.client.withdraw(self.call, undo=undo)


def bench_of(version: int = MACHINE_VERSION) -> Bench:
    """A machine of that version, with a leader."""
    bench = Bench(new_machine(version))
    bench.leads()
    return bench


def client_of(version: int = MACHINE_VERSION) -> Client:
    """The only client of a new machine of that version."""
    return Bench(Machine(Configuration("c", 0, (), settings_of(machine_version=version)))).open()
