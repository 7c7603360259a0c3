# SPDX-License-Identifier: Apache-2.0
"""A change that raises GroupUnreachable has not happened, even if the group returns just as its caller gives up."""

from unittest import mock

import pytest

import dthreading
from dthreading._client.session.calls import CALL, CHANGE, READ, PendingCall, Request, step_after_timeout
from dthreading._client.transport.life_cycle import new_wake
from dthreading.errors import GroupUnreachable, OutcomeUnknown
from dthreading.wire.messages import Call
from tests.call_helpers import target, until
from tests.dthreading._client.session.harness import opened

WAYS = {
    "call": lambda client, jobs: client.call(jobs, "put", (1,), CHANGE),
    "call_ordered": lambda client, jobs: client.call_ordered(Request(jobs, "put", (1,), CHANGE), 0.01),
}


def calls_in(messages):
    return [message for message in messages if isinstance(message, Call)]


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("has_session", [False, True])
def test_change_is_not_sent_once_its_caller_has_given_up(fake, make_client, way, has_session):
    client, jobs = make_client(fake, lease=60), target()
    if has_session:
        client.call(jobs, "echo", (), READ)
    fake.order(lambda: setattr(fake, "deaf", True))
    fake.cut()
    until(lambda: not (has_session and client.service.session.ready))
    request = client.service.request

    def end_outage_before_undo(action, *arguments):
        if action == client.service._abandon:
            fake.order(lambda: setattr(fake, "deaf", False))
            until(lambda: client.session and client.service.session.is_caught_up)
        request(action, *arguments)

    with (
        mock.patch.object(client.service, "request", end_outage_before_undo),
        mock.patch.object(client, "answer_s", return_value=0.1),
        pytest.raises(GroupUnreachable),
    ):
        WAYS[way](client, jobs)
    client.call(jobs, "echo", (), READ)
    assert not fake.state.lock(jobs.name).items


def test_call_that_is_abandoned_while_the_session_begins_it_is_not_sent():
    script, call = opened(), PendingCall(target(), "put", (1,), CHANGE)
    begin = script.session.begin

    def abandon_and_begin(_):
        call.abandoned = True
        return begin(call)

    with mock.patch.object(script.session, "begin", abandon_and_begin):
        script.session.submit(call)
    assert not calls_in(script.sent())


def test_change_that_is_sent_just_after_its_deadline_raises_outcome_unknown(fake, make_client):
    client = make_client(fake, lease=60)
    fake.order(lambda: setattr(fake, "deaf", True))

    def end_outage(call, **named):
        next_step = step_after_timeout(call, **named)
        fake.order(lambda: setattr(fake, "deaf", False))
        until(lambda: call.sent)
        return next_step

    with (
        mock.patch("dthreading._client.transport.client.step_after_timeout", end_outage),
        mock.patch.object(client, "answer_s", return_value=0.1),
        pytest.raises(OutcomeUnknown),
    ):
        WAYS["call"](client, target())


def test_sent_change_of_a_coroutine_raises_outcome_unknown_without_a_service_thread(client):
    jobs = target()
    client.call(jobs, "echo", (), READ)
    until(lambda: not client.service.is_behind())
    with (
        mock.patch.object(client.service.thread, "threaded", False),
        pytest.raises(OutcomeUnknown, match="shutting down"),
    ):
        client.start_call(Request(jobs, "put", (1,), CHANGE), new_wake())


def test_at_shutdown_only_an_unsent_change_raises_group_unreachable(fake, run):
    fake.on_call = lambda call: call.operation == "put"
    program = run("""
        class Late:
            def __del__(self):
                service = runtime.client().service
                service.run_once = lambda _: setattr(service.thread, "_served_until", 0)  # uses up the time for calls
                for item in 1, 2:
                    try:
                        call(jobs, "put", (item,), CHANGE)
                    except DThreadingError as error:
                        os.write(1, f"{type(error).__name__} ".encode())
        jobs = target()
        call(jobs, "echo", (), READ)
        late = Late()
    """)
    program.ends(says="OutcomeUnknown GroupUnreachable")
    until(lambda: not fake._peers)
    assert (2,) not in [call.arguments for call in calls_in(fake.state.heard)]


@pytest.mark.parametrize("change", [lambda rows: rows.reverse(), lambda rows: rows.__delitem__(slice(1))])
def test_change_of_a_list_returns_if_the_outage_begins_after_its_write(group, change):
    """While the program holds an element, these changes read the list again."""
    expected = [[1], [2], [3]]
    rows = dthreading.List(expected, name="rows")
    held, call, policies = rows[0], group.own.call, []

    def fail_after_write(called, operation, arguments, policy, *more, **keywords):
        if CALL in policies:
            raise GroupUnreachable
        policies.append(policy)
        return call(called, operation, arguments, policy, *more, **keywords)

    with mock.patch.object(group.own, "call", fail_after_write):
        change(rows)
    change(expected)
    assert (rows.copy(), held) == (expected, [1])
