# SPDX-License-Identifier: Apache-2.0
"""The quota of all namespaces together."""

import pytest

from dthreading.wire.codec import encode
from dthreading.wire.kinds.containers import FINISH, PUT, pack_strings
from dthreading.wire.kinds.queue_items import joined
from dthreading.wire.messages import Attach, Call, Resume, Status
from replicas.paxos.messages import Accepted
from replicas.replica.clients import quotas
from replicas.replica.clients.quota_limits import QuotaLimits
from replicas.replica.clients.quotas import BATCH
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


def fill(two: Two) -> bytes:
    """Has Bob put an item that takes all the room, and returns it."""
    item = bytes(TOTAL - two.core.machine.registry.total.bytes)
    assert two.call(BOB, 1, 1, "put", True, item) is None
    return item


def fill_to(two: Two, percent: int) -> None:
    """Makes the group hold that much of its total, whatever the quota would have allowed."""
    registry = two.core.machine.registry
    registry.objects["test", "jobs"].add_footprint(TOTAL * percent // 100 - registry.total.bytes)


def is_refused(answer: object) -> bool:
    return isinstance(answer, str) and REFUSAL in answer


def test_total_covers_other_namespace_until_drained(two: Two) -> None:
    item = fill(two)
    two.begin_attach(2, "other", "SimpleQueue")
    assert REFUSAL in two.call(ANN, 1, 2, "put", True, b"x")
    assert two.call(ANN, 1, 1, "get", True) == item
    two.call(ANN, 1, 2, "put", True, b"x")
    assert two.core.machine.registry.usages["other"].bytes


@pytest.mark.parametrize("kind", ["Queue", "PriorityQueue"])
@pytest.mark.parametrize("stage", ["ready", "delayed", "held"])
def test_total_allows_duplicate_and_replacement_that_is_no_larger(two: Two, kind: str, stage: str) -> None:
    def put(size: int, item_id: bytes = b"a", *, replace: bool = True) -> object:
        delay_us = 10**9 if stage == "delayed" else 0
        return two.call(ANN, 1, 2, "put_labelled", True, bytes(size), 1, 1, delay_us, (item_id, b"", 1, replace))

    two.attach(ANN, 2, "pages", kind, 0, False)
    if stage == "held":
        two.attach(BOB, 2, "pages", kind, 0, False)
        put(1)
        two.call(BOB, 1, 2, "get_many", False, 1, 1, 7)
    put(2000)
    fill_to(two, 100)
    assert (put(2000), put(3000, replace=False)) == (True, False)
    assert is_refused(put(2001))
    assert is_refused(put(1, b"b"))


def test_total_ends_batch_of_unchecked_calls(two: Two) -> None:
    two.call(ANN, 1, 1, "put", True, b"x")
    fill(two)
    assert two.core.clients.link(ANN).unchecked_calls
    assert REFUSAL in two.call(ANN, 1, 1, "put", True, b"x")


def test_total_does_not_refuse_small_resent_call(two: Two) -> None:
    fill(two)
    session = two.core.machine.sessions[two.sessions[ANN]]
    two.sessions[NEW] = session.id
    two.send(NEW, Resume(session.id, session.nonce))
    assert two.call(NEW, 1, 1, "put", True, b"x") is None
    assert two.call(BOB, 1, 1, "clear") == 2


@pytest.mark.parametrize("was_logged", [False, True])
def test_log_refuses_large_resent_call_unless_it_has_the_first_copy(two: Two, was_logged: bool) -> None:
    session = two.core.machine.sessions[two.sessions[ANN]]
    put = Call(session.id, 1, 1, 1, "put", (True, bytes(TOTAL // 5)), False)
    two.group.held.add(Accepted)
    if was_logged:
        two.core._leader.queued.append(encode(put))  # as if another replica had forwarded it
        two.group.deliver_all()
    fill_to(two, 100)
    two.core.clients.link(ANN).is_resending, two.core.clients.link(ANN).unchecked_calls = True, 10
    two.send(ANN, put)
    two.group.held.clear()
    two.core._leader.queued.append(encode(put))  # a late copy
    two.group.pass_ms(100)
    assert {reply.status for reply in two.group.replies(ANN)} == {Status.OK if was_logged else Status.ERROR}
    assert was_logged or is_refused(two.group.replies(ANN)[0].value[1])
    assert two.call(BOB, 1, 1, "clear") == was_logged


@pytest.mark.parametrize(
    ("percent", "producer", "consumer"),
    [
        (99, "put write content lock", "put write content lock"),
        (100, "write content lock", "put write content lock"),
        (110, "lock", "write content lock"),
        (115, "", "lock"),
        (120, "", ""),
    ],
)
@pytest.mark.parametrize("has_job", [False, True])
def test_each_kind_of_call_stops_at_its_level(
    two: Two, percent: int, producer: str, consumer: str, has_job: bool
) -> None:
    two.attach(ANN, 2, "results", "Dict")
    if has_job:
        two.call(BOB, 1, 1, "put", True, b"job")
        two.call(ANN, 2, 1, "get_many", True, 1, 1, 5)
    allowed = []
    for name, call in {"put": (1, "put", True, b"x"), "write": (2, "store", b"key", b"x", None)}.items():
        fill_to(two, percent)
        if not is_refused(two.call(ANN, 1, *call)):
            allowed.append(name)
    fill_to(two, percent)
    for name, (kind, arguments) in {"content": ("Dict", (b"content",)), "lock": ("Lock", ())}.items():
        attach = Attach(two.sessions[ANN], 16, "test", "new", kind, arguments, 0, True)
        if two.core.quotas.check_attach(two.core.machine, attach, two.group.now_ms) is None:
            allowed.append(name)
    assert " ".join(allowed) == (consumer if has_job else producer)


def test_steps_begin_at_a_backlog_above_the_total(two: Two) -> None:
    two.attach(ANN, 2, "results", "Dict")
    fill_to(two, 300)
    two.core.quotas.backlog_bytes = 3 * TOTAL
    assert is_refused(two.call(ANN, 1, 1, "put", True, b"x"))
    assert not is_refused(two.call(ANN, 1, 2, "store", b"key", b"x", None))


def test_item_that_does_not_fit_is_refused_although_a_batch_was_granted(two: Two) -> None:
    two.call(ANN, 1, 1, "put", True, b"x")
    unchecked = two.core.clients.link(ANN).unchecked_calls
    assert two.call(ANN, 1, 1, "put", True, bytes(TOTAL // 5)) is None
    assert two.core.clients.link(ANN).unchecked_calls == unchecked > 0
    assert is_refused(two.call(ANN, 1, 1, "put", True, bytes(TOTAL)))


def test_burst_counts_before_it_is_applied(two: Two) -> None:
    for call_slot in range(1, 11):
        call = Call(two.sessions[ANN], call_slot, 1, 1, "put", (True, bytes(TOTAL // 5)), False)
        two.core.on_client_message(ANN, call, encode(call))
    two.group.deliver_all()
    assert sorted(reply.status for reply in two.group.replies(ANN)) == [Status.OK] * 4 + [Status.ERROR] * 6
    assert two.call(BOB, 1, 1, "clear") == 4
    assert two.call(BOB, 1, 1, "put", True, bytes(TOTAL // 2)) is None


@pytest.mark.parametrize(("elements", "fits"), [(200, True), (1000, False)])
def test_batch_of_small_entries_counts_with_their_overhead(two: Two, elements: int, fits: bool) -> None:
    two.attach(ANN, 2, "numbers", "List")
    assert is_refused(two.call(ANN, 1, 2, "update", pack_strings([b"x"] * elements), False)) != fits


@pytest.mark.parametrize(("elements", "shares_a_check"), [(1, True), (60, False)])
def test_only_writes_that_add_little_share_a_check(two: Two, elements: int, shares_a_check: bool) -> None:
    two.attach(ANN, 2, "numbers", "List")
    link = two.core.clients.link(ANN)
    link.unchecked_calls = 0
    assert not is_refused(two.call(ANN, 1, 2, "update", pack_strings([b"x"] * elements), False))
    assert bool(link.unchecked_calls) == shares_a_check


def test_long_names_count(two: Two) -> None:
    before = two.core.machine.registry.total.bytes
    two.attach(ANN, 2, "x" * 1000, "Lock")
    assert two.core.machine.registry.total.bytes - before > 1800


def test_waiters_have_their_own_share(two: Two, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(quotas, "WAITERS_MIN", 0)
    most = quotas.waiters_max(TOTAL)
    answers = []
    for call_slot in range(1, 2 * most):
        answers.append(two.call(ANN, call_slot, 1, "get", True, call_slot))
        two.group.pass_ms(quotas.COUNT_MS)
    assert f"is reached by {most} waiting calls" in answers[-1]
    assert most <= answers.count(None) <= BATCH + 1
    assert two.call(BOB, 1, 1, "put", True, b"job") is None


def test_waiters_of_one_process_leave_a_free_lock_to_another(two: Two, monkeypatch: pytest.MonkeyPatch) -> None:
    """A method that would wake them is such a call too."""
    monkeypatch.setattr(quotas, "WAITERS_MIN", 0)
    two.attach(BOB, 2, "guard", "Lock")
    for call_slot in range(1, 2 * quotas.waiters_max(TOTAL)):
        two.call(ANN, call_slot, 1, "get", True, call_slot)
        two.group.pass_ms(quotas.COUNT_MS)
    two.core.clients.link(BOB).unchecked_calls = 0
    assert two.call(BOB, 1, 2, "acquire", True, 1) == two.core.machine.fence


def test_total_counts_overhead_of_tiny_items(two: Two) -> None:
    two.call(ANN, 1, 1, "put_many", True, *joined([b"x"] * 205), None, 1)
    assert two.core.machine.registry.usages["test"].bytes == 205
    assert REFUSAL in two.call(ANN, 1, 1, "put", True, b"x")


@pytest.mark.parametrize(("percent", "is_accepted"), [(109, True), (110, False)])
def test_finishing_transaction_may_exceed_total_by_tenth(two: Two, percent: int, is_accepted: bool) -> None:
    block = 5
    two.call(ANN, 1, 1, "put", True, b"job")
    two.call(ANN, 1, 1, "get_many", True, 1, 1, block)
    fill_to(two, percent)
    answer = two.transact([1], (0, PUT, b"next", None, 0), (0, FINISH, block))
    assert answer is True if is_accepted else REFUSAL in answer


@pytest.mark.parametrize("quota", ["total_bytes_max", "queued_bytes_per_namespace_max"])
def test_interrupted_get_puts_its_item_back_at_quota(quota: str) -> None:
    two = Two(**{quota: TOTAL})
    two.attach(ANN, 1, "jobs", "SimpleQueue")
    for item in (b"first", bytes(TOTAL - 5000 * (quota == "total_bytes_max"))):
        two.call(ANN, 1, 1, "put", True, item)
    item = two.call(ANN, 1, 1, "get", True, 1)
    assert two.call(ANN, 1, 1, "put_back", 1, (item,), (None,)) is None
    assert two.call(ANN, 1, 1, "get", True, 1) == b"first"


@pytest.mark.parametrize("room", [0, 1])
def test_total_refuses_from_exactly_its_limit_on(two: Two, room: int) -> None:
    two.call(ANN, 1, 1, "put", True, b"x")
    assert two.core.clients.link(ANN).unchecked_calls
    two.core.quotas.limits = QuotaLimits(total_bytes_max=two.core.machine.registry.total.bytes + room)
    assert (two.call(ANN, 1, 1, "put", True, b"x") is None) == bool(room)


@pytest.mark.parametrize("operation", ["fail_block", "reject_block"])
@pytest.mark.parametrize(("percent", "kept"), [(109, "why"), (110, quotas.REASON_NOT_KEPT)])
def test_item_fails_without_its_reason_once_writes_are_refused(
    two: Two, operation: str, percent: int, kept: str
) -> None:
    two.attach(ANN, 2, "once", "Queue", 0, False, 1)
    two.call(ANN, 1, 2, "put", True, b"x")
    two.call(ANN, 1, 2, "get_many", True, 1, 1, 7)
    fill_to(two, percent)
    assert two.call(ANN, 1, 2, operation, 7, 0, "why") is None
    ((item, _, (reason, _, _)),) = two.core.machine.registry.objects["test", "once.failed"].contents.peek(0, 1)
    assert (item, reason) == (b"x", kept)


@pytest.mark.parametrize(
    "call",
    [
        ("put_many", True, *joined([b"x"] * 300), None, 1),
        ("put_many_later", True, *joined([b"x"] * 300), None, 1, 1000),
        ("put_many_labelled", True, *joined([b"x"] * 50), 1, 0, (b"", bytes(1000), 1, False)),
    ],
    ids=lambda call: call[0],
)
def test_short_call_with_many_items_is_refused_if_they_would_not_fit(two: Two, call: tuple[str, ...]) -> None:
    two.call(ANN, 1, 1, "put", True, b"x")
    assert two.core.clients.link(ANN).unchecked_calls
    assert is_refused(two.call(ANN, 1, 1, *call))


def test_short_transaction_with_many_items_is_refused_if_they_would_not_fit(two: Two) -> None:
    two.call(ANN, 1, 1, "put", True, b"x")
    assert is_refused(two.transact([1], *[(0, PUT, b"x", None, 0)] * 300))
    assert two.transact([1], *[(0, PUT, b"x", None, 0)] * 150) is True


def test_items_that_have_to_wait_for_a_bounded_queue_are_not_refused(two: Two) -> None:
    two.attach(ANN, 2, "bounded", "Queue", 10, False)
    assert two.call(ANN, 1, 2, "put_many", False, *joined([b"x"] * 300), None, 1) == (10, "full")


def test_writes_that_wait_at_a_busy_container_keep_their_room(two: Two) -> None:
    for connection in ANN, BOB:
        two.attach(connection, 2, "list", "List")
    two.call(BOB, 1, 2, "whole_turn", 1000, 1)
    batch = pack_strings([b"12345"] * 200)
    assert two.call(ANN, 1, 2, "update", batch, False) is None
    assert two.core.machine.registry.objects["test", "list"].deferred
    assert is_refused(two.call(ANN, 2, 2, "update", batch, False))
