# SPDX-License-Identifier: Apache-2.0
"""The quota of all namespaces together."""

from __future__ import annotations

from typing import Any

import pytest

from dthreading.wire.kinds.batches import joined
from dthreading.wire.kinds.transactions import FINISH, PUT
from dthreading.wire.messages import Attach, Resume
from replicas.replica.clients.quota_limits import QuotaLimits
from tests.replicas.replica.clients.test_quotas import ANN, BOB, Two

NEW = 9
"""A connection that has sent no keepalive yet."""
TOTAL = 100_000
REFUSAL = f"total_bytes_max = {TOTAL} is reached by all namespaces together"


@pytest.fixture
def two() -> Two:
    """Ann and Bob have the same queue as their first handle."""
    made = Two(total_bytes_max=TOTAL)
    for connection in (ANN, BOB):
        made.attach(connection, 1, "jobs", "Queue", 0, False)
    return made


def fill(two: Two) -> None:
    assert two.call(BOB, 1, 1, "put", True, bytes(TOTAL)) is None


@pytest.mark.parametrize(
    ("kind", "call"), [("SimpleQueue", ("put", True, b"x")), ("Dict", ("store", b"key", b"x", None))]
)
def test_total_covers_other_namespace_until_drained(two: Two, kind: str, call: tuple[Any, ...]) -> None:
    fill(two)
    two.begin_attach(2, "other", kind)
    assert REFUSAL in two.call(ANN, 1, 2, *call)
    assert two.call(ANN, 1, 1, "get", True) == bytes(TOTAL)
    two.call(ANN, 1, 2, *call)
    assert two.core.machine.registry.usages["other"].bytes


def test_total_ends_batch_of_unchecked_calls(two: Two) -> None:
    two.call(ANN, 1, 1, "put", True, b"x")
    fill(two)
    assert two.core.clients.link(ANN).unchecked_calls
    assert REFUSAL in two.call(ANN, 1, 1, "put", True, b"x")


def test_total_does_not_refuse_resent_call(two: Two) -> None:
    fill(two)
    session = two.core.machine.sessions[two.sessions[ANN]]
    two.sessions[NEW] = session.id
    two.send(NEW, Resume(session.id, session.nonce))
    assert two.call(NEW, 1, 1, "put", True, b"x") is None
    assert two.core.machine.registry.usages["test"].bytes == TOTAL + 1


def test_total_allows_new_lock_but_no_initial_content(two: Two) -> None:
    fill(two)
    two.attach(ANN, 2, "lock", "Lock")
    assert two.call(ANN, 1, 2, "acquire", True, 1) == two.core.machine.fence
    two.begin_attach(3, "other", "Dict", b"content")
    assert REFUSAL in two.call(ANN, 1, 3, "size")


def test_total_counts_overhead_of_tiny_items(two: Two) -> None:
    two.call(ANN, 1, 1, "put_many", True, *joined([b"x"] * 2000), None, 1)
    assert two.core.machine.registry.usages["test"].bytes == 2000
    assert REFUSAL in two.call(ANN, 1, 1, "put", True, b"x")


@pytest.mark.parametrize(("backlog", "is_accepted"), [(TOTAL, True), (TOTAL * 11 // 10, False)])
def test_finishing_transaction_may_exceed_total_by_tenth(two: Two, backlog: int, is_accepted: bool) -> None:
    block = 5
    two.call(ANN, 1, 1, "put", True, b"job")
    two.call(ANN, 1, 1, "get_many", True, 1, 1, block)
    two.call(BOB, 1, 1, "put", True, bytes(backlog))
    answer = two.transact([1], (0, PUT, b"next", None, 0), (0, FINISH, block))
    assert answer is True if is_accepted else REFUSAL in answer


@pytest.mark.parametrize("quota", ["total_bytes_max", "queued_bytes_per_namespace_max"])
def test_interrupted_get_puts_its_item_back_at_quota(quota: str) -> None:
    two = Two(**{quota: TOTAL})
    two.attach(ANN, 1, "jobs", "SimpleQueue")
    for item in (b"first", bytes(TOTAL)):
        two.call(ANN, 1, 1, "put", True, item)
    item = two.call(ANN, 1, 1, "get", True, 1)
    assert two.call(ANN, 1, 1, "put_back", 1, (item,), (None,)) is None
    assert two.call(ANN, 1, 1, "get", True, 1) == b"first"


@pytest.mark.parametrize("room", [0, 1])
def test_total_refuses_from_exactly_its_limit_on(two: Two, room: int) -> None:
    two.call(ANN, 1, 1, "put", True, b"x")
    assert two.core.clients.link(ANN).unchecked_calls
    two.core.quotas.limits = QuotaLimits(total_bytes_max=two.core.machine.registry.total.bytes + room)
    attach = Attach(two.sessions[ANN], 16, "test", "new", "Dict", (b"content",), 0, True)
    assert (two.core.quotas.check_attach(two.core.machine, attach, two.group.now_ms) is None) == bool(room)
    assert (two.call(ANN, 1, 1, "put", True, b"x") is None) == bool(room)
