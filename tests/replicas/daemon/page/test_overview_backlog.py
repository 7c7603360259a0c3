# SPDX-License-Identifier: Apache-2.0
"""A queue's queued, unfinished and failed items, as `top`, `why` and the page's overview show them."""

import re

from replicas.daemon.page.overview import LISTED_MAX, election_problems, queue_problems
from tests.cluster import Cluster
from tests.dthreading.commands.harness import entry
from tests.replicas.daemon.page.scenarios import address, holding, piled_up, seen, typed
from tests.system.programs import until


def test_backlog_is_shown_among_more_held_locks_than_are_listed(group: Cluster) -> None:
    environment = group.client_environment()
    with holding(group, *(f"lock {number}" for number in range(LISTED_MAX + 1))), piled_up(group):
        wanted = {"queued": 27, "unfinished": 28, "failed": 1}
        seen(address(environment), lambda overview: wanted in [entry["backlog"] for entry in overview["objects"]])
        table = r"QUEUED +UNFINISHED +FAILED +DELAYED +OLDEST .*\n27 +28 +1 +- +(at least )?\d+ s +Queue +jobs "
        until(lambda: re.search(table, typed(environment, "top").stdout))
        assert (
            "Queue 'jobs' of test has 1 failed item: `dthreading show jobs --namespace test --servers "
            in typed(environment, "top").stdout
        )
        assert "has 27 queued, 28 unfinished, 1 failed\n" in typed(environment, "why", "jobs").stdout


def test_rates_are_shown_by_top(group: Cluster) -> None:
    environment = group.client_environment()
    with piled_up(group):
        table = r"PUTS +FINISHES +FAILURES +IN THE LAST .*\n29 +0 +1 +(minute|\d+ s) +Queue +jobs "
        until(lambda: re.search(table, typed(environment, "top").stdout))


def test_backlog_whose_oldest_item_has_waited_for_long_is_pointed_out() -> None:
    def queue(name: str, behind_s: float, **fields: object) -> dict:
        return entry(name, "Queue", size=109, unfinished=110, oldest={"for_s": 125}, behind_s=behind_s, **fields)

    rates = {"puts": 90, "finishes": 1, "failures": 2, "for_s": 60}
    listed = [queue("a", 125, rates=rates), queue("b", 59), queue("c", 125, unserved_s=99)]
    assert queue_problems([*listed, queue("d", 125, stalled_s=30)]) == [
        (
            "Queue 'a' of shop has 109 queued, the oldest for 2 min. Its workers are behind, with 90 puts, 1 finish and"
            " 2 failures in the last minute"
        ),
        "Queue 'c' of shop has 109 queued, the oldest for 2 min, and no consumers: check that its workers run",
        (
            "Queue 'd' of shop has 109 queued, the oldest for 2 min, and none was taken for 30 s. Its workers are"
            " busy or hang: `dthreading why d --namespace shop` shows where"
        ),
    ]


def test_election_without_a_leader_is_pointed_out_after_a_while() -> None:
    listed = [entry("led", "Election"), entry("changing", "Election", leaderless_s=9)]
    listed += [entry("over", "Election", leaderless_s=99, run="finished")]
    listed += [entry("watched", "Election", leaderless_s=10, attached=1), entry("unused", "Boss", leaderless_s=180)]
    assert list(election_problems(listed)) == [
        "Election 'watched' of shop has had no leader for 10 s: start a program that leads it",
        (
            "Boss 'unused' of shop has had no leader for 3 min: start a program that leads it. If it is no longer"
            " needed, `dthreading delete unused --namespace shop` removes it"
        ),
    ]


def test_failed_items_and_backlog_without_consumers_are_pointed_out_once() -> None:
    def queue(name: str, **fields: float) -> dict:
        return entry(name, "Queue", **{"size": 3, "unfinished": 3, **fields})

    listed = [queue("a", failed=3), queue("a.failed", unserved_s=99), queue("b.failed"), queue("c", unserved_s=10)]
    listed += [queue("d", unserved_s=9, failed=0), entry("e", "JobQueue", **{"class": "shop.JobQueue"})]
    assert queue_problems(listed) == [
        "Queue 'a' of shop has 3 failed items: `dthreading show a --namespace shop` says why",
        "Queue 'b' of shop has 3 failed items: `dthreading show b --namespace shop` says why",
        "Queue 'c' of shop has 3 queued and no consumers: check that its workers run",
    ]
