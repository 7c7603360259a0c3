# SPDX-License-Identifier: Apache-2.0
"""Recording calls, their outcomes and the ends of sessions."""

import os

import pytest

from dthreading.testing.history.recorded import SESSION_ENDED, UNDO, Outcome
from dthreading.testing.history.recording import Recording


@pytest.fixture
def recording():
    made = Recording("A", None)
    made.declare("it", "Lock")
    return made


def test_positions_follow_order_of_events(recording):
    first, second = recording.invoke("A", "it", "acquire"), recording.invoke("B", "it", "acquire")
    recording.parked(second)
    recording.raised(first, RuntimeError("why"))
    assert first.called < second.called < second.parked < first.returned < second.end
    assert (first.outcome, first.value) == (Outcome.RAISED, "RuntimeError")


def test_declare_accepts_repetition_but_no_other_kind(recording):
    recording.declare("it", "Lock")
    with pytest.raises(ValueError, match="already declared"):
        recording.declare("it", "RLock")
    with pytest.raises(ValueError, match="no model of a 'Mutex'"):
        recording.declare("other", "Mutex")


def test_condition_is_checked_with_its_lock(recording):
    recording.declare("ready", "Condition", "it")
    assert recording.lock_of("ready") == recording.lock_of("it") == "it"


def test_calls_that_are_lost_together_end_one_session(recording):
    calls = [recording.invoke("A", "it", "acquire", thread=thread) for thread in "12"]
    for call in calls:
        recording.lost(call)
    assert [call.session for call in recording.calls if call.operation == SESSION_ENDED] == ["A"]
    assert {(call.outcome, call.returned) for call in calls} == {(Outcome.UNKNOWN, None)}
    assert recording.session_of("A") != "A"


def test_call_that_returns_in_new_session_leaves_unknown_copy_in_old_one(recording):
    call = recording.invoke("A", "it", "acquire")
    recording.session_lost()
    recording.returned(call, 7)
    found = [(one.session, one.outcome, one.value) for one in recording.calls if one.operation == "acquire"]
    assert found == [(recording.session_of("A"), Outcome.RETURNED, 7), ("A", Outcome.UNKNOWN, None)]


def test_abandoned_call_is_followed_by_undo_in_its_own_session(recording):
    call = recording.invoke("A", "it", "acquire")
    recording.session_lost()
    recording.gave_up(call)
    undo = recording.calls[-1]
    assert (undo.operation, undo.after, undo.session) == (UNDO, call.number, "A")


def test_session_lost_since_dates_end_from_start_of_last_answered_call(recording):
    recording.session_lost_since()
    assert not recording.calls
    answered = recording.invoke("A", "it", "acquire")
    recording.returned(answered, True)
    recording.forget(recording.invoke("A", "it", "locked"))
    recording.invoke("A", "it", "release")
    recording.session_lost_since()
    assert [call.operation for call in recording.calls] == ["acquire", "release", SESSION_ENDED]
    assert recording.calls[-1].called == answered.called


def test_existing_journal_is_not_overwritten(tmp_path):
    (tmp_path / "journal").write_text("earlier")
    with pytest.raises(FileExistsError):
        Recording("A", tmp_path / "journal")


def test_journal_is_closed_with_its_recording(tmp_path):
    recording = Recording("A", tmp_path / "journal")
    descriptor = recording._journal._file
    del recording
    with pytest.raises(OSError, match=r"Bad file descriptor|handle is invalid"):
        os.fstat(descriptor)
