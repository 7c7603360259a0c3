# SPDX-License-Identifier: Apache-2.0
"""The message for a history that is not linearizable."""

import re

import pytest

from dthreading.testing.history.linearizability import CALLS_SHOWN_MAX


def report(history, **options):
    with pytest.raises(AssertionError) as raised:
        history.check(**options)
    return str(raised.value)


def marked_calls(text):
    return re.findall(r"^  (.) #\d+ (\w+): ", text, re.MULTILINE)


def test_report_marks_culprit_and_overlapping_calls_and_omits_later_ones(history_of):
    history = history_of("Semaphore", 1)
    history.call("A", "acquire", gives=True)
    history.begin("B", "acquire")
    history.call("C", "acquire", gives=True)
    history.call("D", "release")
    text = report(history)
    assert text.startswith("Semaphore(1) 'it': no order of its calls explains this one:")
    assert marked_calls(text) == [("!", "C"), (" ", "A"), ("~", "B")]


def test_report_of_lost_wakeup_marks_waiter(history_of):
    history = history_of("Event")
    history.begin("A", "wait", None)
    history.call("B", "set")
    text = report(history, settled=True)
    assert "left waiting" in text
    assert marked_calls(text) == [("!", "A"), (" ", "B")]


def test_report_of_long_history_counts_earlier_calls(history_of):
    history = history_of("Event")
    for _ in range(CALLS_SHOWN_MAX + 3):
        history.call("A", "set")
    history.call("B", "is_set", gives=False)
    text = report(history)
    assert "(3 earlier calls)" in text
    assert len(marked_calls(text)) == 1 + CALLS_SHOWN_MAX
