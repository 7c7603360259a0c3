# SPDX-License-Identifier: Apache-2.0
"""What a session's calls cost after many were in flight at once."""

import sys

import pytest

from dthreading.wire.messages import Reply, Status
from tests.dthreading._client.session.harness import opened, target


def answer(script, call):
    script.receive(Reply(call.call_slot.index, call.number, Status.OK, 1))
    script.session.finish(call)


def undo(script, call):
    index = call.call_slot.index
    script.session.abandon(call)
    script.receive(Reply(index, call.number, Status.OK, False))


def lines_to_find_waiting_calls(session):
    return lines_of(lambda: (session.in_flight(), session.expects_answers(), len(session.pending)), (1, True, 1))


def lines_of(function, expected):
    events = []

    def trace(frame, event, argument):
        if frame.f_globals["__name__"].startswith("dthreading._client.session"):
            events.append(event)
        return trace

    former = sys.gettrace()
    sys.settrace(trace)
    try:
        found = function()
    finally:
        sys.settrace(former)
    assert found == expected
    return events.count("line")


@pytest.mark.parametrize("end", [answer, undo])
def test_waiting_call_costs_no_more_to_find_after_a_burst(end):
    script, orders = opened(), target()
    script.call(orders)
    before = lines_to_find_waiting_calls(script.session)
    for call in [script.call(orders) for _ in range(100)]:
        end(script, call)
    assert lines_to_find_waiting_calls(script.session) == before


def test_undo_of_a_finished_call_is_in_flight():
    script = opened()
    call = script.call(target())
    answer(script, call)
    script.session.reclaim(call)
    script.session.abandon(call)
    assert script.session.in_flight() == 1


def test_item_costs_no_search_among_many_answered_calls():
    """A burst of items has come, and their tasks collect them one by one."""

    def lines_among(count):
        script, orders = opened(), target()
        *answered, _waiting = [script.call(orders) for _ in range(count)]
        for call in answered:
            script.receive(Reply(call.call_slot.index, call.number, Status.OK, 1))
        return lines_of(lambda: script.session.received(answered[0]), expected=True)

    assert lines_among(1000) == lines_among(100)
