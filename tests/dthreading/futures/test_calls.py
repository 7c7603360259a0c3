# SPDX-License-Identifier: Apache-2.0
"""Batches, retries and cancellations, with reports that the test writes in place of workers."""

import asyncio
import weakref
from concurrent.futures import BrokenExecutor, CancelledError, wait

import pytest

from dthreading.futures import WorkerDied
from dthreading.futures._calls import BATCH_BYTES_MAX, CallFuture, SubmittedCall, UnfinishedCalls
from dthreading.futures._messages import DIED, NOT_STARTED, RETURNED, BatchReport
from dthreading.wire.values import decode_item, encode_item


def submitted(contents, **options):
    calls = UnfinishedCalls(**options)
    return calls, submit_to(calls, contents)


def submit_to(calls, contents):
    new = [SubmittedCall(CallFuture(), (id, (content,), {}), "function") for content in contents]
    for call in new:
        calls.add(call)
    return [call.future for call in new]


def argument_of(body):
    _, (argument,), _ = decode_item(body)
    return argument


def answer_next(calls, kind=RETURNED, seconds_per_call=0.0):
    """Report one kind of outcome for the whole next batch, and return its size. A call returns its argument."""
    ((number, bodies),) = calls.take_batches()
    outcomes = [(index, kind, encode_item(argument_of(body))) for index, body in enumerate(bodies)]
    calls.receive(BatchReport(number, outcomes, seconds_per_call))
    return len(bodies)


def lose_next(calls):
    ((number, bodies),) = calls.take_batches()
    calls.receive(BatchReport(number, is_lost=True))
    return len(bodies)


def test_batches_grow_gradually_and_shrink_at_once():
    calls, _ = submitted(range(3000))
    seconds = [0, 0, 0, 0, 0, 0, 0.02, 5, 0]
    assert [answer_next(calls, RETURNED, each) for each in seconds] == [1, 4, 16, 64, 256, 1000, 1000, 10, 1]


def test_batch_size_of_one_function_does_not_apply_to_another():
    calls = UnfinishedCalls()
    for name in ["quick"] * 30 + ["slow"] * 25 + ["quick"] * 100:
        calls.add(SubmittedCall(CallFuture(), (id, (0,), {}), name))
    assert [answer_next(calls) for _ in range(4)] == [1, 4, 16, 9]
    assert [answer_next(calls, RETURNED, 0.02) for _ in range(4)] == [1, 4, 10, 10]
    assert answer_next(calls) == 100


def test_batches_of_alternating_functions_grow():
    calls = UnfinishedCalls()
    for name in ["first", "second"] * 1000:
        calls.add(SubmittedCall(CallFuture(), (id, (0,), {}), name))
    assert [answer_next(calls) for _ in range(7)] == [1, 1, 4, 16, 64, 256, 1000]


def test_as_many_batches_wait_as_are_running():
    calls, _ = submitted(range(100))
    counts = []
    for _ in range(5):
        batches = list(calls.take_batches())
        counts.append(len(batches))
        for number, _ in batches:
            calls.receive(BatchReport(number))
    assert counts == [1, 1, 2, 4, 8]


def test_large_call_travels_alone():
    contents = [0, 1, 2, bytes(BATCH_BYTES_MAX), 3, 4]
    calls, futures = submitted(contents)
    assert [answer_next(calls) for _ in range(4)] == [1, 2, 1, 2]
    assert [future.result(0) for future in futures] == contents


class Unit(type):
    """Its classes can be compared only with each other."""

    def __eq__(cls, other):
        return cls.symbol == other.symbol

    __hash__ = type.__hash__


class Metre(metaclass=Unit):
    symbol = "m"


def test_classes_of_arguments_and_results_are_not_compared():
    calls, (future,) = submitted([Metre()])
    answer_next(calls)
    assert type(future.result(0)) is Metre


def test_argument_is_dropped_before_the_next_call_is_completed():
    calls, _ = submitted([0])
    answer_next(calls)
    events = []
    for number in range(3):
        argument = {number}
        weakref.finalize(argument, events.append, f"dropped {number}")
        submit_to(calls, [argument])[0].add_done_callback(lambda _: events.append("done"))
    del argument
    assert answer_next(calls) == 3
    assert events == ["done", "dropped 0", "done", "dropped 1", "done", "dropped 2"]


def test_result_is_not_kept_while_the_next_batch_is_sent():
    calls, futures = submitted([{1}])
    answer_next(calls)
    result = weakref.ref(futures.pop().result(0))
    assert result() is None


def test_call_fails_with_its_third_lost_worker():
    calls, (future,) = submitted([1])
    for kind in (DIED, NOT_STARTED, NOT_STARTED, DIED):
        answer_next(calls, kind)
    assert not future.done()
    lose_next(calls)
    assert isinstance(future.exception(0), WorkerDied)
    assert not calls


def test_calls_of_lost_batch_go_singly_and_keep_their_attempts():
    calls, futures = submitted(range(3))
    answer_next(calls)
    assert [lose_next(calls) for _ in range(5)] == [2, 1, 1, 1, 1]
    assert [answer_next(calls), answer_next(calls)] == [1, 1]
    assert [future.result(0) for future in futures] == [0, 1, 2]


def test_repeated_reports_change_nothing():
    calls, futures = submitted(range(3))
    answer_next(calls)
    ((number, _),) = calls.take_batches()
    for index, kind, value in [(0, RETURNED, "a"), (0, NOT_STARTED, ""), (1, RETURNED, "b"), (1, RETURNED, "c")]:
        calls.receive(BatchReport(number, [(index, kind, encode_item(value))]))
    calls.receive(BatchReport(number, is_lost=True))
    assert [future.result(0) for future in futures] == [0, "a", "b"]
    assert not calls


def test_cancelled_calls_are_not_sent_or_sent_again():
    calls, (sent, pending) = submitted(range(2))
    ((number, _),) = calls.take_batches()
    assert (sent.cancel(), pending.cancel()) == (False, True)
    calls.receive(BatchReport(number, [(0, NOT_STARTED, b"")]))
    assert not list(calls.take_batches())
    assert not wait([sent, pending], 0).not_done
    assert sent.cancelled()
    assert not sent.cancel()  # True would promise that it has never run
    for outcome in (sent.result, sent.exception):
        with pytest.raises(CancelledError):
            outcome(0)


def test_dropped_call_is_cancelled_for_asyncio():
    calls, (sent,) = submitted(range(1))
    list(calls.take_batches())

    async def main():
        wrapped = asyncio.wrap_future(sent)
        calls.drop_all()
        await asyncio.wait([wrapped])
        return wrapped.cancelled()

    assert asyncio.run(main())
    assert "cancelled" in repr(sent)


def test_fail_all_ends_futures_in_every_state():
    calls, futures = submitted(range(3))
    sent, cancelled, pending = futures
    list(calls.take_batches())
    cancelled.cancel()
    calls.fail_all(KeyboardInterrupt())
    assert not wait(futures, 0).not_done
    assert {type(sent.exception()), type(pending.exception())} == {BrokenExecutor}


def sizes_of_round(calls, count, seconds_per_call):
    submit_to(calls, range(count))
    sizes = []
    while calls:
        sizes.append(answer_next(calls, RETURNED, seconds_per_call))
    return sizes


@pytest.mark.parametrize("is_named", [False, True])
def test_batch_takes_one_workers_share_of_waiting_calls(is_named):
    calls = UnfinishedCalls(own_workers=4, is_named=is_named)
    sizes_of_round(calls, 100, 0.02)
    for future in submit_to(calls, range(100)):
        future.cancel()
    assert sizes_of_round(calls, 8, 0.02) == [2, 2, 1, 1, 1, 1]


def test_share_of_named_pool_allows_for_one_more_worker_than_was_seen():
    calls = UnfinishedCalls(is_named=True)
    sizes_of_round(calls, 100, 0.02)
    assert sizes_of_round(calls, 8, 0.02) == [4, 2, 1, 1]


def test_calls_quicker_than_round_trip_to_group_are_not_divided():
    calls = UnfinishedCalls(own_workers=4, is_named=True)
    sizes_of_round(calls, 100, 0.0001)
    assert sizes_of_round(calls, 8, 0.0001) == [8]


def test_only_worker_gets_repeated_and_handed_back_calls_in_order():
    calls, _ = submitted(range(8), own_workers=1)
    answer_next(calls)
    ((number, _),) = calls.take_batches()
    calls.receive(BatchReport(number, [(index, NOT_STARTED, b"") for index in (1, 2, 3)]))
    assert not list(calls.take_batches())
    calls.receive(BatchReport(number, [(0, DIED, b"")]))
    ((_, bodies),) = calls.take_batches()
    assert list(map(argument_of, bodies)) == [1, 2, 3, 4]
