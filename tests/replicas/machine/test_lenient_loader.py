# SPDX-License-Identifier: Apache-2.0
"""A snapshot that a bug keeps from loading yields all objects but those at fault."""

import gc
from typing import Any

import pytest

from dthreading.errors import ProtocolError
from dthreading.wire.codec import pack_state, unpack_state
from replicas.machine.bugs import Faults, NewerFormat, ObjectIdentity
from replicas.machine.core import Machine
from replicas.machine.snapshot_records import RecordType, length_prefix, split_records
from replicas.machine.snapshot_trial import LenientLoader, restore_leniently
from replicas.objects import KINDS
from replicas.objects.base import Replicated
from tests.replicas.machine.random_log import Chaos


@pytest.fixture(autouse=True)
def without_collections(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each attempt to load begins with a collection, which would traverse all that the test run has imported."""
    monkeypatch.setattr(gc, "collect", lambda: 0)


def busy_machine(seed: int = 1) -> Machine:
    chaos = Chaos(seed)
    for _ in chaos.entries(400):
        pass
    return chaos.machine


def contents(machine: Machine) -> dict[ObjectIdentity, object]:
    return {ObjectIdentity.of(obj): (obj.dump(), list(obj.dump_rows())) for obj in machine.registry.numbers.values()}


def joined(bodies: list[bytes]) -> list[bytes]:
    return [length_prefix(body) + body for body in bodies]


def plant(patch: pytest.MonkeyPatch, victim: Replicated, method: str, error: Exception) -> None:
    """Makes the method raise for that object, after it has done its work."""
    cls = KINDS[victim.kind]
    original = getattr(cls, method)

    def planted(self: Replicated, *arguments: Any) -> None:
        original(self, *arguments)
        if self.number == victim.number:
            raise error

    patch.setattr(cls, method, planted)


@pytest.mark.parametrize("seed", range(3))
def test_good_snapshot_is_loaded_as_by_a_replica(seed: int) -> None:
    snapshot = busy_machine(seed).dump()
    machine = Machine()
    faults: Faults = {}
    LenientLoader(machine, faults).load([snapshot])
    assert not faults
    assert machine.dump() == snapshot


@pytest.mark.slow
@pytest.mark.parametrize("method", ["load", "restored"])
@pytest.mark.parametrize("seed", range(3))
def test_bug_in_one_object_loses_only_that_object(seed: int, method: str) -> None:
    whole = busy_machine(seed)
    snapshot = [whole.dump()]
    for victim in whole.registry.numbers.values():
        faults: Faults = {}
        with pytest.MonkeyPatch.context() as patch:
            plant(patch, victim, method, KeyError("planted"))
            machine = restore_leniently(snapshot.copy, faults)
        expected = contents(whole)
        del expected[ObjectIdentity.of(victim)]
        assert [str(fault) for fault in faults.values()] == [f"{ObjectIdentity.of(victim)} (KeyError('planted'))"]
        assert contents(Machine.restore([machine.dump()])) == expected


def test_object_that_cannot_be_decoded_is_named() -> None:
    whole = busy_machine()
    bodies = list(split_records([whole.dump()]))
    at = next(at for at, body in enumerate(bodies) if unpack_state(body)[0] == RecordType.OBJECT)
    bodies[at] = bodies[at][:-1]
    faults: Faults = {}
    machine = restore_leniently(joined(bodies).copy, faults)
    first, *others = contents(whole)
    assert [fault.subject for fault in faults.values()] == [first]
    assert list(contents(machine)) == others


def test_record_of_a_missing_object_loses_no_object() -> None:
    whole = busy_machine()
    bodies = list(split_records([whole.dump()]))
    at = next(at for at, body in enumerate(bodies) if unpack_state(body)[0] == RecordType.SESSION)
    bodies.insert(at + 1, pack_state((int(RecordType.HOLDING), "no number")))
    faults: Faults = {}
    machine = restore_leniently(joined(bodies).copy, faults)
    (fault,) = faults.values()
    assert str(fault).startswith("a record HOLDING of the program")
    assert machine.dump() == whole.dump()


@pytest.mark.parametrize("error", [MemoryError(), OSError(), ImportError(), NewerFormat()], ids=repr)
def test_error_that_is_no_bug_loses_nothing(error: Exception, monkeypatch: pytest.MonkeyPatch) -> None:
    whole = busy_machine()
    first, second, *_ = whole.registry.numbers.values()
    plant(monkeypatch, first, "load", KeyError("planted"))
    plant(monkeypatch, second, "load", error)
    with pytest.raises(type(error)):
        restore_leniently([whole.dump()].copy, {})


@pytest.mark.parametrize("bodies", [[], [b"\xc1"], [b"\x92\x08\xc1", b"\x91\x0b"]], ids=repr)
def test_other_bytes_are_no_snapshot(bodies: list[bytes]) -> None:
    with pytest.raises(ProtocolError):
        restore_leniently(joined(bodies).copy, {})
