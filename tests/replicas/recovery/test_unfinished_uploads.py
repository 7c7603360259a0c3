# SPDX-License-Identifier: Apache-2.0
"""A log that is replayed across a gap keeps a large item or value if, and only if, all its parts can be read."""

from contextlib import nullcontext
from pathlib import Path

import pytest

from dthreading.wire.kinds.queue_items import item_ref_of
from replicas.objects import large_items
from tests.replicas.machine.harness import Bench
from tests.replicas.recovery.test_logged_objects import Log

ITEM_REF = item_ref_of(bytes(16))
PARTS = (b"1111", b"2222", b"33")


@pytest.fixture
def log(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Log:
    monkeypatch.setattr(large_items, "PART_BYTES", len(PARTS[0]))
    return Log(tmp_path, monkeypatch)


def salvage_upload(log: Log, kind: str, *, gap_after: int | None = None, lost_part: int | None = None) -> list[bytes]:
    """Sends `PARTS` to an object of that kind, and returns the items or values that it has after the replay."""
    handle = log.client.attach(kind, "x")
    send = handle.stage if kind == "Dict" else handle.add_part
    for index, part in enumerate(PARTS):
        with log.lost() if index == lost_part else nullcontext():
            send(ITEM_REF, index, part)
        if index == gap_after:
            log.shift_numbers()
    if kind == "Dict":
        handle.store(b"key", ITEM_REF, None)
    else:
        handle.put(True, ITEM_REF)

    bench = Bench(log.replay())
    if bench.object("x") is None:
        return []
    if kind == "Dict":
        return [bench.open().attach(kind, "x").entry(b"key", True)[1]]
    return [b"".join(large.parts) for large in bench.object("x").contents.large_items.values()]


@pytest.mark.parametrize("kind", ["Dict", "SimpleQueue"])
@pytest.mark.parametrize("index", range(len(PARTS)))
def test_upload_is_kept_if_gap_has_none_of_its_parts(log: Log, kind: str, index: int) -> None:
    assert salvage_upload(log, kind, gap_after=index) == [b"".join(PARTS)]


@pytest.mark.parametrize("kind", ["Dict", "SimpleQueue"])
@pytest.mark.parametrize("gap_after", [None, 0])
@pytest.mark.parametrize("index", range(len(PARTS)))
def test_upload_is_dropped_if_part_is_lost(log: Log, kind: str, gap_after: int | None, index: int) -> None:
    assert salvage_upload(log, kind, gap_after=gap_after, lost_part=index) == []


def test_item_that_was_put_before_the_gap_is_kept_although_its_last_part_is_full(log: Log) -> None:
    queue = log.client.attach("SimpleQueue", "x")
    for index, part in enumerate(PARTS[:2]):
        queue.add_part(ITEM_REF, index, part)
    queue.put(True, ITEM_REF)
    queue.add_part(item_ref_of(bytes(range(16))), 0, PARTS[0])
    log.shift_numbers()
    queue.qsize()
    kept = Bench(log.replay()).object("x").contents.large_items
    assert [list(large.parts) for large in kept.values()] == [list(PARTS[:2])]
