# SPDX-License-Identifier: Apache-2.0
"""The counts of objects, waiters and bytes that quotas use."""

from replicas.machine.log_commands import Move
from replicas.objects.usage import NOWHERE, NamespaceUsage, add_count
from tests.replicas.machine.harness import Bench, Client


def test_add_count_removes_sum_that_becomes_zero() -> None:
    sums = {1: 5}
    add_count(sums, 2, 3)
    add_count(sums, 2, 4)
    add_count(sums, 1, -5)
    add_count(sums, 3, 0)
    assert sums == {2: 7}


def test_bytes_count_per_namespace_and_per_session_across_namespaces() -> None:
    putters: dict[int, int] = {}
    first, second = NamespaceUsage(putters), NamespaceUsage(putters)
    first.add_bytes(1, 100)
    first.add_bytes(2, 20)
    second.add_bytes(1, 3)
    assert (first.bytes, second.bytes, putters) == (120, 3, {1: 103, 2: 20})


def test_nowhere_counts_no_bytes() -> None:
    NOWHERE.add_bytes(1, 100)
    assert (NOWHERE.bytes, NOWHERE.putters) == (0, {})


def test_usage_follows_calls_in_its_namespace(bench: Bench, ann: Client) -> None:
    queue, event = ann.attach("Queue", "q", 0, False), ann.attach("Event", "e")
    ann.attach("Event", "e", namespace="other").parked("wait")
    usage = bench.object("q").usage
    queue.put(True, b"12345")
    event.parked("wait")
    assert (usage.objects, usage.waiters, usage.bytes) == (2, 1, 5)
    queue.get(False)
    event.set()
    assert (usage.objects, usage.waiters, usage.bytes) == (2, 0, 0)


def test_waiters_move_with_their_object_and_an_empty_namespace_has_no_usage(bench: Bench, ann: Client) -> None:
    ann.attach("Event", "e").parked("wait")
    bench.do(Move("n", "e", "other"))
    assert {namespace: usage.waiters for namespace, usage in bench.machine.registry.usages.items()} == {"other": 1}


def test_waiters_of_a_moved_object_no_longer_count_in_its_former_namespace(bench: Bench, ann: Client) -> None:
    for name in "moves", "stays":
        ann.attach("Event", name).parked("wait")
    bench.do(Move("n", "moves", "other"))
    assert bench.object("stays").usage.waiters == 1
