# SPDX-License-Identifier: Apache-2.0
"""Exporting, restoring and refusing snapshots. random_logs/ checks that they preserve the state."""

import zlib

import pytest

from dthreading.errors import ProtocolError
from dthreading.wire.messages import Lifetime, Open
from dthreading.wire.versions import OLDEST_SERVED
from replicas.machine.core import Machine
from replicas.machine.log_commands import Adopt, Inherit, Move, Tick
from replicas.machine.snapshot_records import ObjectRecord, RecordType, split_records, weight
from replicas.machine.snapshot_writer import image_of_object, without_secrets
from replicas.migration.versions import CLASSES_SINCE
from tests.replicas.machine.harness import Bench, Client, bench_of


def test_exported_snapshot_omits_session_nonces(bench: Bench, ann: Client) -> None:
    """A nonce allows taking over its session. Everything else is preserved, however the bytes are split."""
    ann.attach("Queue", "work", 0, False).put(True, b"x" * 5_000, None)
    whole, nonce = bench.machine.dump(), bench.machine.sessions[ann.id].nonce
    assert nonce in whole
    for step in 3, 1_000, len(whole):
        parts = (whole[start : start + step] for start in range(0, len(whole), step))
        told = b"".join(without_secrets(parts))
        assert nonce not in told
        again = Machine.restore([told])
        again.sessions[ann.id].nonce = nonce
        assert again.dump() == whole


def test_snapshot_is_written_in_slices_and_ends_with_an_empty_one(bench: Bench, ann: Client) -> None:
    """Only then may the next snapshot begin."""
    event = ann.attach("Event", "e")
    before, writer = bench.machine.dump(), bench.machine.snapshot()
    first = writer.step(1)
    assert len(list(split_records([first]))) == 1
    event.set()
    assert first + b"".join(iter(lambda: writer.step(1), b"")) == before
    assert bench.machine.snapshot().step(1 << 20) == bench.machine.dump()


def test_row_of_many_values_weighs_more_than_its_bytes() -> None:
    body = bytes(100)
    blob, few, many = (weight((RecordType.ROW, row), body) for row in (body, (1,), (1, 2, 3)))
    assert len(body) == blob < few < many


def test_export_of_a_truncated_snapshot_is_refused(bench: Bench) -> None:
    with pytest.raises(ProtocolError, match="cut short"):
        list(without_secrets([bench.machine.dump()[:-1]]))


def test_snapshot_keeps_moved_names_and_the_time_of_classes() -> None:
    bench = bench_of(CLASSES_SINCE)
    bench.open().attach("Event", "e").set()
    bench.do(Move("n", "e", "other"))
    bench.do(Tick(1234))
    restored = Machine.restore([bench.machine.dump()])
    assert (restored.find("n", "e").namespace, restored.now_ms) == ("other", 1234)


def test_snapshot_keeps_the_first_mark_of_inherited_objects(bench: Bench) -> None:
    for until in 0, 7:
        bench.do(Inherit(until))
    assert Machine.restore([bench.machine.dump()]).registry.inherited == 0


def test_snapshot_in_progress_keeps_its_state_when_another_is_adopted() -> None:
    bench = bench_of(CLASSES_SINCE)
    bench.open().attach("Event", "e").set()
    before, writer = bench.machine.dump(), bench.machine.snapshot()
    bench.do(Adopt(bench.machine.applied, zlib.compress(bench_of(CLASSES_SINCE).machine.dump())))
    assert bench.object("e") is None
    assert b"".join(iter(lambda: writer.step(1000), b"")) == before


def test_repeated_open_does_not_change_a_snapshot_in_progress(bench: Bench, ann: Client) -> None:
    before, writer = bench.machine.dump(), bench.machine.snapshot()
    bench.do(Open(ann.nonce, 10_000, "n", "ann"))
    assert b"".join(iter(lambda: writer.step(1000), b"")) == before


def test_restored_machine_does_not_know_which_states_were_discarded(bench: Bench, ann: Client) -> None:
    """An election that is made anew then starts above all fences that an earlier one can have had."""
    assert not Machine.restore([bench.machine.dump()]).discarded.may_include("n", "election")
    ann.attach("Event", "e")
    assert Machine.restore([bench.machine.dump()]).discarded.may_include("n", "election")


def test_snapshot_in_progress_keeps_the_sessions_and_objects_that_an_adoption_replaces() -> None:
    """The adopted ones have the same numbers, and change afterwards."""
    bench = bench_of(CLASSES_SINCE)
    event = bench.open().attach("Event", "e")
    adopted = bench.machine.dump()
    event.set()
    before, writer = bench.machine.dump(), bench.machine.snapshot()
    assert bench.do(Adopt(bench.machine.applied, zlib.compress(adopted))).is_adopted
    event.set()
    assert b"".join(iter(lambda: writer.step(1000), b"")) == before


@pytest.mark.parametrize(("version", "entries_since"), [(CLASSES_SINCE, 1), (OLDEST_SERVED, 0)])
def test_outdated_adoption_is_ignored(version: int, entries_since: int) -> None:
    bench = bench_of(version)
    bench.open().attach("Event", "e").set()
    bench.do(Adopt(bench.machine.applied - entries_since, zlib.compress(bench_of(version).machine.dump())))
    assert bench.object("e") is not None


def test_object_that_its_namespace_owns_is_stored_in_the_form_that_older_releases_read() -> None:
    bench = bench_of(1)
    bench.open().attach("Event", "e", lifetime=Lifetime.AUTOMATIC)
    (_, *fields), *_ = image_of_object(bench.object("e"))
    assert len(fields) == len(ObjectRecord._fields)
