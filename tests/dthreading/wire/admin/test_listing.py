# SPDX-License-Identifier: Apache-2.0
"""Sorting and interpreting a replica's list of objects."""

from dthreading.wire.admin.listing import backlog_of, by_urgency, chain_of, with_elections
from tests.dthreading.commands.harness import entry, party


def test_by_urgency_sorts_awaited_then_held_then_idle() -> None:
    young, old = {"for_s": 1}, {"for_s": 60}
    idle, held, fresh, short, long = (
        {"kind": "Lock", "holders": holders, "waiters": waiters, "waiting": len(waiters)}
        for holders, waiters in (([], []), ([old], []), ([old], [young]), ([old], [old]), ([], [young] * 9))
    )
    assert by_urgency([idle, held, fresh, short, long]) == [long, short, fresh, held, idle]


def test_backlog_has_only_counts_that_kind_keeps() -> None:
    counts = {"size": 2, "unfinished": 3}
    assert backlog_of(entry("a", "LifoQueue", failed=0, **counts)) == {"queued": 2, "unfinished": 3, "failed": 0}
    assert backlog_of(entry("a", "SimpleQueue", **counts)) == {"queued": 2}
    assert backlog_of(entry("a")) == {}


def test_election_and_its_lock_have_one_title() -> None:
    titles = ["Lock planner (leading)", "Queue jobs", "Object planner", "Object cart", "Queue jobs"]
    assert with_elections(titles) == ["Election planner", "Queue jobs", "Object cart", "Queue jobs"]


def test_chain_follows_holding_thread_and_not_its_whole_session() -> None:
    first = entry("first", holders=[party(1)])
    of_other_thread = entry("other", holders=[party(3)], waiters=[party(1, thread=2)])
    second = entry("second", holders=[party(2)], waiters=[party(1)])
    event = entry("event", "Event", waiters=[party(2)])
    assert list(chain_of(first, [first, second, of_other_thread, event])) == [second, event]


def test_chain_of_deadlock_ends_with_repeated_object() -> None:
    first = entry("first", holders=[party(1)], waiters=[party(2)])
    second = entry("second", holders=[party(2)], waiters=[party(1)])
    assert list(chain_of(first, [first, second])) == [second, first]
