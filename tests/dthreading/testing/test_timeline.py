# SPDX-License-Identifier: Apache-2.0
"""The timeline of a test's events."""

from dthreading.testing.timeline import Event, format_timeline


def routine(who, times):
    return [Event(at, who, f"write {at}", routine=True) for at in times]


def descriptions(events):
    return [" ".join(line.split()[2:]) for line in format_timeline(events, 0).splitlines()]


def test_events_are_sorted_aligned_and_timed_from_start():
    events = [Event(112.5, "nemesis", "ends"), Event(100.25, "web", "starts")]
    assert format_timeline(events, 100) == "   0.25 s  web      starts\n  12.50 s  nemesis  ends"
    assert format_timeline([], 100) == ""


def test_long_run_of_routine_events_is_shortened_for_each_party():
    assert descriptions(routine("a", [1, 3, 5, 7]) + routine("b", [2, 4, 6])) == [
        "a write 1", "b write 2", "a ... 2 more", "b write 4", "b write 6", "a write 7",
    ]  # fmt: skip


def test_routine_events_next_to_other_event_are_kept():
    assert descriptions([*routine("a", range(1, 9)), Event(4.5, "a", "is paused")]) == [
        "a write 1", "a ... 2 more", "a write 4", "a is paused", "a write 5", "a ... 2 more", "a write 8",
    ]  # fmt: skip
