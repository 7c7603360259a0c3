# SPDX-License-Identifier: Apache-2.0
"""What all models share: dispatching calls, comparing those with unknown outcomes, and estimating their order."""

import pytest

from dthreading.testing.history.models.model import Model, may_fail, ranked


class Die(Model):
    def do_roll(self, state, call):
        return [(number, state + number) for number in (1, 2)]


@pytest.fixture
def history(history_of):
    """Only for making calls."""
    return history_of("Lock")


def test_steps_keep_only_states_that_fit_answer(history):
    call = history.begin("A", "roll")
    assert list(Die().steps(10, call, "roll")) == [11, 12]
    history.returned(call, 2)
    assert list(Die().steps(10, call, "roll")) == [12]


def test_unknown_operation_raises(history):
    with pytest.raises(AssertionError, match="Die knows no operation 'flip'"):
        Die().answers(0, history.begin("A", "flip"), "flip")


def test_calls_are_equivalent_unless_arguments_differ_or_session_ends(history):
    calls = [history.begin(process, "roll", [sides]) for process, sides in (("A", 6), ("B", 6), ("C", 8), ("D", 6))]
    history.session_lost("D")
    model = Die()
    model.prepare(history.calls)
    first, *others = map(model.equivalence_key, calls)
    assert [key == first for key in others] == [True, False, False]


def test_call_may_release_for_earlier_session_of_its_process_only(history):
    history.begin("B", "roll")
    history.session_lost("A")
    call, model = history.begin("A", "roll"), Die()
    model.prepare(history.calls)
    assert list(model.releasable_sessions(call, ["A", "B"])) == [call.session, "A"]


@pytest.mark.parametrize(
    ("arguments", "expected"), [((), False), ((True, None), False), ((False,), True), ((True, 0), True)]
)
def test_may_fail_without_blocking_or_with_timeout(history, arguments, expected):
    assert may_fail(history.begin("A", "put", "item", *arguments), 1) is expected


def test_ranked_dates_call_no_later_than_those_that_follow_it(history):
    first, second, last = (history.begin(process, "roll") for process in "ABC")
    history.returned(second)
    history.returned(first)
    assert ranked([first, second, last]) == {first.number: (second.end, 0), second.number: (second.end, 1)}
