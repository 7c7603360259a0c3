# SPDX-License-Identifier: Apache-2.0
"""A withdrawal that overtakes its call, for each policy of the table: the call counts as never made."""

import asyncio
import contextlib
from collections.abc import Callable
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from client_fake import Fake

from dthreading._client.session import calls
from dthreading._client.session.calls import READ, Answer, CallPolicy, Request
from dthreading._client.transport import event_loops, runtime
from dthreading._client.transport.client import Client
from dthreading.errors import OutcomeUnknown, from_wire
from dthreading.wire.messages import WITHDRAWN, Call, Reply, Status, Withdraw
from tests.call_helpers import said, target, until

POLICIES = {name: policy for name, policy in vars(calls).items() if isinstance(policy, CallPolicy)}


def each_policy(condition: Callable[[CallPolicy], bool] = bool) -> pytest.MarkDecorator:
    return pytest.mark.parametrize(
        "policy", [pytest.param(policy, id=name) for name, policy in POLICIES.items() if condition(policy)]
    )


@pytest.fixture(autouse=True)
def _withdrawals_overtake(fake: Fake, client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    """The group applies no call of the operation "held", and answers its withdrawal as the replicas do."""

    def withdraw(peer: Any, message: Withdraw) -> None:
        peer.say(Reply(message.call_slot, message.number, Status.ERROR, WITHDRAWN))

    fake.on_call = lambda call: call.operation == "held"
    monkeypatch.setattr(fake, "_withdraw", withdraw)
    monkeypatch.setattr(runtime, "client", lambda *_: client)
    client.call(target(), "echo", (), READ)


async def cancel_when_sent(fake: Fake, async_call: event_loops.AsyncCall) -> None:
    task = asyncio.create_task(async_call.answer())
    await asyncio.sleep(0)
    until(lambda: any(call.operation == "held" for call in said(fake, Call)))
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


@each_policy()
def test_outcome_of_cancelled_call_is_none(fake: Fake, policy: CallPolicy) -> None:
    async def main() -> Answer | None:
        async_call = event_loops.AsyncCall(Request(target(), "held", (), policy))
        await cancel_when_sent(fake, async_call)
        return await async_call.outcome()

    assert asyncio.run(main()) is None


@each_policy(lambda policy: not policy.defers_interrupt)
def test_cancelled_call_passes_no_answer_on(fake: Fake, client: Client, policy: CallPolicy) -> None:
    unheard: list[Answer] = []

    async def main() -> None:
        async_call = event_loops.AsyncCall(Request(target(), "held", (), policy), unheard.append)
        await cancel_when_sent(fake, async_call)
        async_call.leave()

    asyncio.run(main())
    until(lambda: said(fake, Withdraw))
    client.call(target(), "echo", (), READ)  # answered after the withdrawal
    assert not unheard


@each_policy(lambda policy: policy.parks)
def test_timed_out_call_returns_false_or_raises_its_policys_error(client: Client, policy: CallPolicy) -> None:
    call = client.begin(target(), "held", (), policy)
    until(lambda: call.sent)
    with pytest.raises(type(from_wire(policy.expired, ""))) if policy.expired else contextlib.nullcontext():
        assert client.end(call, 0.0).value is False


@pytest.mark.parametrize("is_wanted", [True, False])
def test_attempt_without_effect_is_repeated_only_while_the_call_is_wanted(
    client: Client, monkeypatch: pytest.MonkeyPatch, is_wanted: bool
) -> None:
    """A call with `on_late_answer` passes to a callback only once its caller has left."""
    collect, attempts = client.collect, []

    def lose_first_attempt(call: Any, *arguments: Any) -> Answer | None:
        attempts.append(call)
        answer = collect(call, *arguments)
        return None if len(attempts) == 1 else answer

    monkeypatch.setattr(client, "collect", lose_first_attempt)
    outcomes: list[Any] = []
    async_call = event_loops.AsyncCall(Request(target(), "echo", (1,), READ), None if is_wanted else outcomes.append)
    async_call.run(outcomes.append)
    until(lambda: not async_call.has_callback)
    until(lambda: len(outcomes) == is_wanted)
    assert len(attempts) == 1 + is_wanted


def test_coroutines_wait_is_withdrawn_at_its_deadline_after_an_early_wake(fake: Fake) -> None:
    """The notice that a call is parked wakes its task too."""

    async def main() -> None:
        async_call = event_loops.AsyncCall(Request(target(), "held", (), calls.PUT))
        task = asyncio.create_task(async_call.answer_within(0.05))
        await asyncio.sleep(0)
        until(lambda: any(call.operation == "held" for call in said(fake, Call)))
        async_call.release()
        with pytest.raises(type(from_wire("full", ""))):
            await task

    asyncio.run(main())
    assert said(fake, Withdraw)


@pytest.mark.parametrize(
    "outcome", [Answer(None, 1), OutcomeUnknown("the session has ended")], ids=["known", "unknown"]
)
def test_cancellation_during_the_wait_for_an_outcome_is_the_one_that_is_deferred(
    monkeypatch: pytest.MonkeyPatch, outcome: Answer | OutcomeUnknown
) -> None:
    """The first one may come from anyio, and is then not delivered again."""
    first, second, deferred = asyncio.CancelledError("first"), asyncio.CancelledError("second"), Mock()
    async_call = Mock(answer=AsyncMock(side_effect=first), outcome=AsyncMock(side_effect=[outcome]), ignored=second)
    monkeypatch.setattr(event_loops, "AsyncCall", lambda _: async_call)
    monkeypatch.setattr(event_loops, "DeferredCancel", lambda: deferred)
    with pytest.raises(OutcomeUnknown) if isinstance(outcome, OutcomeUnknown) else contextlib.nullcontext():
        asyncio.run(event_loops.await_change(Mock(), raises_unknown=True))
    deferred.postpone.assert_called_once_with(second)
