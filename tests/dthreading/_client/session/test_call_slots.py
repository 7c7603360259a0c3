# SPDX-License-Identifier: Apache-2.0
"""The free list of a session's call slots, the items to acknowledge, and the order of resending."""

import pytest

from dthreading._client.session import call_slots
from dthreading._client.session.call_slots import CallSlots
from dthreading._client.session.calls import GET, PendingCall
from dthreading.errors import LimitExceeded
from tests.call_helpers import target


@pytest.fixture
def slots():
    return CallSlots()


def borrow_for_call(slots, sequence=0):
    slot = slots.borrow()
    slot.call = PendingCall(target(), "get", (), GET)
    slot.call.sequence = sequence
    slot.number += 1
    return slot


def test_borrow_reuses_last_freed_slot_first(slots):
    first, second = slots.borrow(), slots.borrow()
    slots.free.extend([first, second])
    assert [slots.borrow().index for _ in range(3)] == [1, 0, 2]
    assert (slots.get(1), slots.get(3), slots.count_in_use()) == (second, None, 3)


def test_borrow_at_limit_raises_until_a_slot_is_free(slots, monkeypatch):
    monkeypatch.setattr(call_slots, "LANES_PER_SESSION_MAX", 1)
    only = slots.borrow()
    with pytest.raises(LimitExceeded):
        slots.borrow()
    slots.free.append(only)
    assert slots.borrow() is only


def test_take_back_succeeds_only_for_free_slot(slots):
    slot = slots.borrow()
    assert not slots.take_back(slot)
    slots.free.append(slot)
    assert slots.take_back(slot)
    assert slots.borrow() is not slot


def test_delivered_item_is_acknowledged_once_and_stays_taken(slots):
    with_item = borrow_for_call(slots)
    borrow_for_call(slots)  # delivers no item
    slots.record_delivery(with_item, 1)
    assert slots.take_acknowledgements() == ((0, 1),)
    assert slots.take_acknowledgements() == ()
    assert slots.last_deliveries() == ((0, 1),)


def test_reused_slot_needs_no_acknowledgement(slots):
    slot = borrow_for_call(slots)
    slots.record_delivery(slot, 1)
    slots.free.append(slot)
    assert borrow_for_call(slots) is slot
    assert slots.take_acknowledgements() == ()


def test_in_flight_counts_up_to_two(slots):
    counts = [slots.in_flight()]
    for _ in range(3):
        borrow_for_call(slots)
        counts.append(slots.in_flight())
    assert counts == [0, 1, 2, 2]


def test_slot_whose_call_is_not_published_yet_is_not_in_flight(slots):
    slots.borrow()
    assert (slots.in_flight(), slots.is_waiting()) == (0, False)


def test_undo_is_in_flight_after_its_call_is_answered(slots):
    slot = borrow_for_call(slots)
    slot.call.completed = True
    assert (slots.in_flight(), slots.is_waiting()) == (0, False)
    slot.undo = slot.call
    assert (slots.in_flight(), slots.is_waiting()) == (1, True)


def test_unconfirmed_early_answer_is_awaited_but_not_in_flight(slots):
    call = borrow_for_call(slots).call
    call.unconfirmed, call.completed = call.copy(), True
    assert (slots.in_flight(), slots.is_waiting()) == (0, True)


def test_resend_order_has_undos_first_and_omits_blocked_callers(slots):
    later, _blocked, earlier, undone = (borrow_for_call(slots, sequence) for sequence in (9, 0, 4, 0))
    undone.undo = undone.call
    assert slots.in_resend_order() == [undone, earlier, later]
