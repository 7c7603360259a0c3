# SPDX-License-Identifier: Apache-2.0
"""The answers of the containers' operations: conditional writes, indexes, large values and pages of changes."""

from typing import Any

import pytest

from dthreading.errors import LimitExceeded, OutcomeUnknown
from dthreading.wire.kinds.containers import (
    KEYS_AT_ONCE_MAX,
    pack_numbers,
    pack_strings,
    unpack_numbers,
    unpack_strings,
)
from dthreading.wire.kinds.queue_items import item_ref_of
from dthreading.wire.limits import DELAY_US_MAX, KEY_BYTES_MAX
from dthreading.wire.values import decode_item, encode_item
from replicas.machine.core import Machine
from replicas.objects.containers import container, entries, large_changes
from replicas.objects.containers.entries import ENTRY_BYTES
from tests.replicas.machine.harness import Bench, Client, Handle, bench_of, settings_of
from tests.replicas.machine.random_log import check
from tests.replicas.machine.restored_twin import different_fields
from tests.replicas.objects.containers.test_entries import at, pairs

ITEM_REF = item_ref_of(bytes(16))
MISSING = 0


@pytest.fixture
def bench() -> Bench:
    return bench_of()


@pytest.fixture
def mapping(ann: Client) -> Handle:
    """The keys a, b and c, each with itself as its value."""
    return ann.attach("Dict", "x", (pairs(b"a", b"b", b"c"),))


@pytest.fixture
def sequence(ann: Client) -> Handle:
    return ann.attach("List", "x", (pack_strings([b"a", b"b", b"c"]),))


def values_in(shared: Handle) -> bytes:
    return b"".join(entry.value for entry in shared.client.bench.object("x").first_entries(99))


def version_of(shared: Handle, place: bytes | int | None = None) -> int:
    """The version of an entry, or of the container."""
    return shared.rows(0, 0, 0, False)[0] if place is None else shared.entry(place, False)[-1]


# --- reads


def test_values_at_answers_none_for_a_missing_key_and_ends_with_the_page(
    mapping: Handle, monkeypatch: pytest.MonkeyPatch
) -> None:
    keys = pack_strings([b"c", b"missing", b"a", b"b"])
    assert mapping.values_at(keys) == (b"c", None, b"a", b"b")
    monkeypatch.setattr(container, "VALUES_BYTES_MAX", 2)
    assert mapping.values_at(keys) == (b"c", None, b"a")


def test_element_is_found_by_its_index_and_by_its_key(sequence: Handle) -> None:
    assert [row and row[1] for row in (sequence.entry(index, True) for index in (-4, -3, 2, 3))] == [
        None,
        b"a",
        b"c",
        None,
    ]
    key, *_ = sequence.entry(1, False)
    assert sequence.entry(key, True)[1] == b"b"
    assert sequence.entry(key[1:], True) is None
    sequence.remove(1, False, None)
    assert sequence.entry(key, True) is None


def test_large_value_is_read_in_parts_until_it_changes(mapping: Handle, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(container, "PART_BYTES", 2)
    for module in container, entries, container:
        monkeypatch.setattr(module, "ITEM_BYTES_MAX", 2)
    mapping.store(b"a", b"123", None)
    _, value, _, version = mapping.entry(b"a", True)
    assert value == b""
    assert unpack_strings(mapping.rows(0, 2, 0, True)[2], 4) == [b"b", b"b", b"a", b""]
    assert [mapping.value_part(b"a", version, index) for index in range(3)] == [b"12", b"3", b""]
    assert mapping.remove(b"a", True, None)[1] == b""
    assert mapping.size() == 3, "the client has yet to read the value"
    assert mapping.value_part(b"a", version - 1, 0) is None
    assert mapping.remove(b"a", False, version)
    assert mapping.value_part(b"a", version, 0) is None


def test_rows_since_has_the_newer_entries_of_a_prefix_and_says_which_known_ones_remain(mapping: Handle) -> None:
    after, numbers, _, _ = mapping.rows_since(b"", 0, b"")
    known = pack_numbers(unpack_numbers(numbers)[::3])
    mapping.update(pairs(b"ax", b"bx"), False)
    mapping.remove(b"b", False, None)
    version, _, strings, remain = mapping.rows_since(b"a", after, known)
    assert (version, unpack_strings(strings, 4), list(remain)) == (version_of(mapping), [b"ax", b"ax"], [1, 0, 1])


@pytest.mark.parametrize(("limit", "value"), [("PAGE_ROWS_MAX", 2), ("PAGE_BYTES_MAX", 2 * (container._ROW_BYTES + 2))])
def test_rows_since_continues_after_a_full_page(
    mapping: Handle, monkeypatch: pytest.MonkeyPatch, limit: str, value: int
) -> None:
    monkeypatch.setattr(container, limit, value)
    after, _, strings, remain = mapping.rows_since(b"", 0, b"")
    assert (unpack_strings(strings, 6)[::2], remain) == ([b"a", b"b"], None)
    _, _, strings, remain = mapping.rows_since(b"", after, b"")
    assert (unpack_strings(strings, 6)[::2], remain) == ([b"c"], b"")


@pytest.mark.parametrize("key", [b"a", None])
def test_changed_waits_only_while_the_version_is_the_expected_one(mapping: Handle, key: bytes | None) -> None:
    version = version_of(mapping, key)
    waiting = mapping.parked("changed", key, version, 1)
    mapping.store(b"b", b"new", None)
    assert waiting.waits == (key is not None)
    mapping.store(b"a", b"new", None)
    assert waiting.outcome() is mapping.changed(key, version, 1) is True


# --- writes


def test_store_with_an_outdated_version_answers_the_present_entry(mapping: Handle) -> None:
    present = mapping.entry(b"a", True)
    for expected in MISSING, present[-1] + 1:
        assert mapping.store(b"a", b"new", expected) == (False, present)
        assert mapping.store_for(b"a", 10, b"new", expected) == (False, present)
    assert mapping.store(b"missing", b"new", present[-1]) == (False, None)
    assert mapping.remove(b"a", True, present[-1] + 1) is None
    assert (values_in(mapping), mapping.client.bench.object("x").entries.expiry) == (b"abc", None)


def test_only_an_unconditional_store_counts_as_an_assignment(mapping: Handle) -> None:
    _, _, first, version = mapping.entry(b"a", False)
    assert mapping.store(b"a", b"changed", version) == (True, (b"a", b"", first, version + 3))
    assert mapping.store(b"a", b"assigned", None) == (True, (b"a", b"", version + 4, version + 4))


def test_store_adds_no_entry_by_an_index_or_to_a_sequence(mapping: Handle, ann: Client) -> None:
    elements = ann.attach("List", "y")
    assert mapping.store(3, b"new", None) == elements.store(0, b"new", None) == (False, None)
    assert elements.store(bytes(8), b"new", None) == (False, None)
    assert (mapping.size(), elements.size()) == (3, 0)


@pytest.mark.parametrize(("index", "left"), [(0, b"bc"), (-1, b"ab"), (-2, b"ac"), (3, b"abc")])
def test_remove_by_index(sequence: Handle, index: int, left: bytes) -> None:
    row = sequence.remove(index, True, None)
    assert values_in(sequence) == left
    assert (row[1] if row else b"") == b"abc".translate(None, left)


def test_element_of_a_sequence_is_not_removed_by_its_key(sequence: Handle) -> None:
    with pytest.raises(TypeError, match="removed by its index"):
        sequence.remove(sequence.entry(0, False)[0], False, None)


@pytest.mark.parametrize(
    ("kind", "call", "changed"),
    [
        ("mapping", ("revise", pack_strings([b"a", b"", b"d", b"d"])), b"bcd"),
        ("mapping", ("discard", pack_strings([b"b", b"", b"missing", b""])), b"ac"),
        ("sequence", ("splice", 1, 2, pack_strings([b"x", b"y"])), b"axyc"),
        ("sequence", ("thin", None, None, -2), b"b"),
        ("sequence", ("thin", 2, 1, 2), b"abc"),
    ],
)
def test_change_of_several_entries_happens_only_at_the_expected_version(
    request: pytest.FixtureRequest, kind: str, call: tuple[Any, ...], changed: bytes
) -> None:
    shared, (operation, *arguments) = request.getfixturevalue(kind), call
    version = version_of(shared)
    assert getattr(shared, operation)(*arguments, version - 1) is False
    assert values_in(shared) == b"abc"
    assert getattr(shared, operation)(*arguments, version) is True
    assert values_in(shared) == changed


@pytest.mark.parametrize(
    ("call", "sizes"),
    [
        (("touch", b"key", None), [1, 1]),
        (("touch", b"key", 20), [1, 0]),
        (("store", b"key", b"new", None), [1, 1]),
        (("increment", b"key", encode_item(1), 20), [0, 0]),
    ],
    ids=["touch without", "touch with", "store", "increment"],
)
def test_time_to_live_is_replaced_by_touch_and_store_but_not_by_increment(
    bench: Bench, ann: Client, call: tuple[Any, ...], sizes: list[int]
) -> None:
    shared, (operation, *arguments) = ann.attach("Dict", "x"), call
    shared.increment(b"key", encode_item(1), 10)
    assert getattr(shared, operation)(*arguments)
    at(bench, 0)
    for now_us, size in zip((10, 20), sizes, strict=True):
        at(bench, now_us)
        assert shared.size() == size


def test_increment_stores_the_sum_unless_it_exceeds_64_bits(ann: Client) -> None:
    shared = ann.attach("Dict", "x")
    sums = [shared.increment(b"key", encode_item(amount), None) for amount in (2**63, 2**63 - 1, 1, 0.0)]
    assert [total and decode_item(total) for total in sums] == [2**63, 2**64 - 1, None, 2.0**64]


@pytest.mark.parametrize(
    ("call", "error"),
    [
        (("values_at", pack_strings([b""] * (KEYS_AT_ONCE_MAX + 1))), ValueError),
        (("rows_since", b"", 0, b"odd"), ValueError),
        (("increment", b"a", encode_item(1), -1), ValueError),
        (("changed", bytes(KEY_BYTES_MAX + 1), 0, 1), LimitExceeded),
        (("store", bytes(KEY_BYTES_MAX + 1), b"value", None), LimitExceeded),
    ],
    ids=lambda value: value[0] if isinstance(value, tuple) else "",
)
def test_bad_argument_for_a_mapping_is_refused(mapping: Handle, call: tuple[Any, ...], error: type[Exception]) -> None:
    with pytest.raises(error):
        getattr(mapping, call[0])(*call[1:])
    assert values_in(mapping) == b"abc"


@pytest.mark.parametrize("call", [("rows_since", b"", 0, b""), ("touch", b"a", 1), ("discard", pack_strings([]), None)])
def test_sequence_refuses_the_operations_of_keys(sequence: Handle, call: tuple[Any, ...]) -> None:
    with pytest.raises(TypeError, match="has no keys"):
        getattr(sequence, call[0])(*call[1:])


def test_store_is_refused_above_the_limits_of_bytes_and_entries(
    bench: Bench, mapping: Handle, monkeypatch: pytest.MonkeyPatch
) -> None:
    bench.machine.set_limits(settings_of(item_bytes_max=1024))
    with pytest.raises(LimitExceeded, match="item_bytes_max"):
        mapping.store(b"a", bytes(1025), None)
    for module in container, large_changes:
        monkeypatch.setattr(module, "ENTRIES_MAX", 3)
    with pytest.raises(LimitExceeded, match="ENTRIES_MAX"):
        mapping.store(b"d", b"d", None)
    assert mapping.store(b"a", bytes(1024), None)[0]


def test_bytes_count_against_the_session_that_wrote_them_last(bench: Bench, ann: Client, bob: Client) -> None:
    mine, theirs = ann.attach("Dict", "x"), bob.attach("Dict", "x")
    mine.store(b"k", b"1", None)
    mine.store(b"k", b"123", None)
    assert bench.object("x").stored == {ann.id: ENTRY_BYTES + 4}
    theirs.store(b"k", b"456", None)
    assert bench.object("x").stored == {bob.id: ENTRY_BYTES + 4}
    assert bench.object("x").summary() == {"entries": 1, "bytes": ENTRY_BYTES + 4}


# --- staged parts and initial content


@pytest.mark.parametrize("call", [("update", ITEM_REF, False), ("revise", ITEM_REF, None)])
def test_staged_batch_is_used_once(bench: Bench, mapping: Handle, call: tuple[Any, ...]) -> None:
    write = getattr(mapping, call[0])
    mapping.stage(ITEM_REF, 0, pairs(b"d"))
    write(*call[1:])
    with pytest.raises(OutcomeUnknown):
        write(*call[1:])
    assert values_in(mapping) == b"abcd"
    check(bench.machine)


def test_unstage_frees_the_parts_and_a_large_clear_does_not(
    bench: Bench, mapping: Handle, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(large_changes, "AT_ONCE", 2)
    mapping.stage(ITEM_REF, 0, b"part")
    mapping.cut(None, None)
    assert bench.object("x").stored == {mapping.client.id: len(b"part")}
    mapping.unstage(ITEM_REF)
    assert not bench.object("x").stored
    check(bench.machine)


def test_initial_content_is_written_once_also_after_a_restore(bench: Bench, ann: Client) -> None:
    """The container has to stay although it is empty and unused."""
    shared = ann.attach("Dict", "x")
    for batch in pairs(), pairs(b"a"), pairs(b"b"):
        shared.update(batch, True)
    assert values_in(shared) == b"a"
    shared.cut(None, None)
    bench.machine = Machine.restore([bench.machine.dump()])
    shared.detach()
    assert ann.attach("Dict", "x", (pairs(b"c"),)).size() == 0


def test_attachment_with_invalid_content_is_refused(ann: Client) -> None:
    with pytest.raises(TypeError, match="initial content"):
        ann.attach("Dict", "x", "text").size()


def test_waiters_are_shown_with_the_methods_that_programs_have_called(bench: Bench, mapping: Handle) -> None:
    mapping.key_turn(b"a", 1)
    mapping.whole_turn(1000, 1)
    for call in ("changed", b"d", MISSING, 1), ("key_turn", b"a", 1), ("cut", None, None):
        mapping.parked(*call)
    shared = bench.object("x")
    assert [shared.title(waiter) for waiter in shared.all_waiters()] == ["Dict.wait_for", "Dict.change", "Dict.cut"]


def test_wait_for_a_change_that_times_out_answers_false(mapping: Handle) -> None:
    assert mapping.parked("changed", b"d", MISSING, 1).withdraw() is False


def test_key_of_the_greatest_length_is_accepted(mapping: Handle) -> None:
    key = b"k" * KEY_BYTES_MAX
    mapping.store(key, b"value", None)
    assert mapping.entry(key, True)[1] == b"value"
    mapping.update(pairs(key), False)
    with pytest.raises(LimitExceeded, match="KEY_BYTES_MAX"):
        mapping.update(pairs(key, key + b"k"), False)


def test_empty_container_without_attachments_keeps_the_parts_that_a_session_is_sending(ann: Client) -> None:
    first = ann.attach("Dict", "x")
    first.stage(ITEM_REF, 0, b"large")
    first.detach()
    second = ann.attach("Dict", "x")
    second.store(b"key", ITEM_REF, None)
    assert second.entry(b"key", True)[1] == b"large"


def test_full_mapping_accepts_the_removal_of_missing_keys_but_no_empty_value(
    mapping: Handle, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(large_changes, "ENTRIES_MAX", 3)
    assert mapping.discard(pack_strings([b"missing", b""]), None)
    with pytest.raises(LimitExceeded):
        mapping.update(pack_strings([b"missing", b""]), False)
    with pytest.raises(LimitExceeded):
        mapping.revise(pairs(b"missing"), None)


def test_wait_that_has_ended_leaves_no_record_of_its_key(bench: Bench, mapping: Handle) -> None:
    mapping.parked("changed", b"missing", MISSING, 1).withdraw()
    assert not bench.object("x").waiting.by_key


def test_value_that_just_fits_into_an_answer_is_removed_with_it(
    mapping: Handle, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in container, entries:
        monkeypatch.setattr(module, "ITEM_BYTES_MAX", 1)
    assert mapping.remove(b"a", True, None)[1] == b"a"
    assert mapping.entry(b"a", False) is None


def test_removed_key_is_stored_again_while_others_have_a_time_to_live(mapping: Handle) -> None:
    mapping.touch(b"b", 10)
    mapping.remove(b"a", False, None)
    mapping.store(b"a", b"again", None)
    assert (mapping.size(), mapping.entry(b"a", True)[1]) == (3, b"again")


def test_slice_may_have_a_step_beyond_the_greatest_length(mapping: Handle) -> None:
    assert mapping.thin(None, None, container.ENTRIES_MAX + 1, None)
    assert mapping.size() == 2


def test_append_is_refused_at_the_limit_of_entries(sequence: Handle, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(large_changes, "ENTRIES_MAX", 4)
    sequence.update(pack_strings([b"d"]), False)
    with pytest.raises(LimitExceeded, match="ENTRIES_MAX"):
        sequence.update(pack_strings([b"e"]), False)
    assert values_in(sequence) == b"abcd"


def test_discard_takes_a_staged_batch(mapping: Handle) -> None:
    mapping.stage(ITEM_REF, 0, pack_strings([b"b", b""]))
    assert mapping.discard(ITEM_REF, None)
    assert values_in(mapping) == b"ac"


def test_splice_takes_a_staged_batch(sequence: Handle) -> None:
    sequence.stage(ITEM_REF, 0, pack_strings([b"x"]))
    assert sequence.splice(1, 2, ITEM_REF, None)
    assert values_in(sequence) == b"axc"


@pytest.mark.parametrize("ttl_us", [0, DELAY_US_MAX])
def test_shortest_and_longest_time_to_live_are_accepted(mapping: Handle, ttl_us: int) -> None:
    assert mapping.touch(b"a", ttl_us)


def test_append_wakes_a_waiter_for_the_sequence(sequence: Handle) -> None:
    waiting = sequence.parked("changed", None, version_of(sequence), 1)
    sequence.update(pack_strings([b"d"]), False)
    assert waiting.outcome() is True


@pytest.mark.parametrize(("with_values", "value"), [(True, b"a"), (False, b"")])
def test_page_has_values_up_to_the_greatest_size_if_they_are_asked_for(
    mapping: Handle, monkeypatch: pytest.MonkeyPatch, with_values: bool, value: bytes
) -> None:
    monkeypatch.setattr(container, "ITEM_BYTES_MAX", 1)
    assert unpack_strings(mapping.rows(0, 1, 0, with_values)[2], 2) == [b"a", value]


def test_large_clear_removes_the_times_to_live(bench: Bench, mapping: Handle, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(large_changes, "AT_ONCE", 2)
    mapping.touch(b"a", 10)
    mapping.cut(None, None)
    for now_us in 0, 10:
        at(bench, now_us)
    assert mapping.size() == 0


def test_empty_initial_content_does_not_keep_a_container(bench: Bench, ann: Client) -> None:
    ann.attach("Dict", "x", (pairs(),)).detach()
    assert bench.object("x") is None


def test_container_keeps_no_copy_of_its_initial_content(bench: Bench, mapping: Handle) -> None:
    assert not different_fields(bench.machine, Machine.restore([bench.machine.dump()]))


def test_parts_end_with_their_session_although_that_has_dropped_others(bench: Bench, mapping: Handle) -> None:
    for item_ref in ITEM_REF, item_ref_of(b"1" * 16):
        mapping.stage(item_ref, 0, b"part")
    mapping.unstage(ITEM_REF)
    mapping.client.close()
    assert not bench.object("x").staged
