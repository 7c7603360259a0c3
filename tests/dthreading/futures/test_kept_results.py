# SPDX-License-Identifier: Apache-2.0
"""The results that a worker keeps through an outage."""

from dthreading.futures import _workers
from dthreading.futures._messages import RAISED, RETURNED, BatchReport, CallAttempt, CallBatch
from dthreading.futures._workers import UnsentResults


def answer(unsent, *attempts, address=b"here"):
    return unsent.pop_answer(
        address, CallBatch(9, [b"call"], None, "/", tuple(CallAttempt(*each) for each in attempts))
    )


def test_kept_result_answers_only_repeat_of_its_own_call():
    unsent = UnsentResults()
    unsent.keep(b"here", BatchReport(1, [(0, RAISED, b"error"), (1, RETURNED, b"result")]))
    assert not any(
        [answer(unsent), answer(unsent, (1, 0)), answer(unsent, (2, 1)), answer(unsent, (1, 1), address=b"other")]
    )
    assert answer(unsent, (0, 5), (1, 1)) == BatchReport(9, [(0, RETURNED, b"result")])
    assert not answer(unsent, (1, 1))


def test_kept_results_above_limit_drop_oldest_and_omit_oversized(monkeypatch):
    monkeypatch.setattr(_workers, "UNSENT_BYTES_MAX", 25_000)
    unsent = UnsentResults()
    for _ in range(2):
        for number, size in enumerate([10_000, 10_000, 10_000, 30_000]):
            unsent.keep(b"here", BatchReport(number, [(0, RETURNED, bytes(size))]))
        assert [bool(answer(unsent, (number, 0))) for number in range(4)] == [False, True, True, False]
