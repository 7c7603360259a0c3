# SPDX-License-Identifier: Apache-2.0
"""`dthreading locks`."""

import json
import re

from tests.cluster import Cluster
from tests.dthreading.commands.harness import ask, entry, party


def test_locks_reports_truncated_listing() -> None:
    with Cluster(1) as cluster, cluster.client() as client:
        client.open(60_000)
        client.call([client.attach("Event", f"event {number}") for number in range(1001)][-1], "is_set")
        some = ask(cluster, "locks")
        assert len(some.stdout.splitlines()) == 1 + 1000
        assert "1000 objects of 1001 are listed" in some.stderr
        named = ask(cluster, "locks", "event")
        assert "1000 objects are listed, which is the limit" in named.stderr
        assert ask(cluster, "locks", "event 10").stderr == ""


def test_locks_has_row_for_each_party_and_counts_unlisted_waiters(command, fake_group) -> None:
    busy = entry("seats", "Semaphore", holders=[party(1), party(2)], waiters=[party(3)], waiting=5, value=0, initial=2)
    fake_group.objects = [entry("bad", fault="KeyError"), busy]
    _, *rows = (re.split(r"  +", line.strip()) for line in command("locks").out.splitlines())
    assert rows == [
        ["Semaphore", "seats", "shop", "0 of 2 permits free", "job1.py (session 1)", "5"],
        ["job2.py (session 2)"],
        ["1. job3.py (session 3)"],
        ["... and 4 more"],
        ["Lock", "bad", "shop", "broken: KeyError", "-", "-"],
    ]


def test_locks_says_when_there_are_no_objects(command, fake_group) -> None:
    assert command("locks").out.startswith("no objects: ")


def test_lock_of_a_listed_election_is_shown_only_in_json(command, fake_group) -> None:
    election = entry("planner", "Election", **{"class": "Election"})
    fake_group.objects = [election, entry("planner (leading)"), entry("unlisted (leading)")]
    _, *rows = (re.split(r"  +", line) for line in command("locks").out.splitlines())
    assert [name for _, name, *_ in rows] == ["planner", "unlisted (leading)"]
    assert len(json.loads(command("locks", "--json").out)["objects"]) == 3
