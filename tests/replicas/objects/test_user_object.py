# SPDX-License-Identifier: Apache-2.0
"""The replicated side of a user's object: which `Ran` entries take effect, and what they change."""

import pickle
from typing import Any

import pytest

from dthreading.errors import ClassMismatch, ObjectMismatch
from dthreading.wire.classes.call_formats import DIGEST_BYTES, FOLLOW_PREFIX
from dthreading.wire.classes.data import DataCodec
from dthreading.wire.classes.program import CLAIM, ELECTION, RATE_LIMITER, Program
from dthreading.wire.codec import pack as pack_value
from dthreading.wire.messages import Reply, Status
from dthreading.wire.versions import MACHINE_VERSION
from replicas.classes.worker_messages import LEFT, CallOutcome, Change, Tag, pack
from replicas.machine.core import Machine
from replicas.machine.log_commands import Define, Forget
from replicas.migration.versions import (
    EQUAL_ARGUMENTS_SINCE,
    GUARD_TIMEOUTS_SINCE,
    REVISED_SINCE,
    TAKERS_SINCE,
)
from replicas.objects.class_catalogue import former_namespace
from replicas.objects.ready_made import leader_in, term_in
from replicas.objects.user_object import ROW_BYTES, ROW_ENTRIES, Ran
from tests.replicas.machine.harness import Bench, Handle, Pending, bench_of
from tests.replicas.objects.test_class_versions import definition

CLASS = "shop.Cart"


@pytest.fixture
def bench() -> Bench:
    """A machine that knows version 2 of the class. No worker runs, so the tests write the `Ran` entries."""
    bench = bench_of()
    bench.do(Define("n", 2, Program(CLASS, ()).encode(), replaces=False))
    return bench


@pytest.fixture
def cart(bench: Bench) -> Handle:
    return bench.open().attach("Object", "cart", CLASS, b"")


def call(cart: Handle) -> Pending:
    return cart.parked("call", "add", b"")


def step(kind: CallOutcome, pending: Pending, value: Any = None) -> tuple[Any, ...]:
    return int(kind), (pending.client.id, *pending.call), value


def change(*hunks: tuple[int, int, bytes], tables: dict[int, Any] | None = None) -> bytes:
    return pack(Change((2, ""), False, hunks, tables or {}))


def ran(bench: Bench, *steps: tuple[Any, ...], **fields: Any) -> bool:
    """Applies a `Ran` that continues the current state, unless `fields` differ. Returns whether it took effect."""
    cart = bench.object("cart")
    entry = Ran(cart.number, cart.state, (1, 1, bench.machine.applied), (), steps, b"", 0, True, 0, None, False, "")
    _, took_effect = bench.do(entry._replace(**fields)).ran
    return took_effect


def test_ran_answers_calls_and_changes_state(bench: Bench, cart: Handle) -> None:
    answered, refused, later = call(cart), call(cart), call(cart)
    steps = (
        step(CallOutcome.ANSWERED, answered, b"result"),
        step(CallOutcome.REFUSED, refused, ("type", "no such method")),
    )
    assert not cart.is_made()
    assert ran(bench, *steps, change=change((0, 0, b"state")))
    assert answered.outcome() == b"result"
    with pytest.raises(TypeError, match="no such method"):
        refused.outcome()
    assert later.waits
    assert cart.is_made()


def test_ran_from_earlier_state_is_ignored(bench: Bench, cart: Handle) -> None:
    pending, earlier = call(cart), bench.object("cart").state
    assert ran(bench, change=change((0, 0, b"first")))
    assert not ran(bench, step(CallOutcome.ANSWERED, pending), change=change((0, 5, b"second")), after=earlier)
    assert pending.waits
    assert bench.object("cart").pickled.image == b"first"


def test_ran_is_ignored_entirely_if_one_caller_has_withdrawn(bench: Bench, cart: Handle) -> None:
    staying, leaving = call(cart), call(cart)
    assert leaving.withdraw() is False
    assert not ran(
        bench, step(CallOutcome.ANSWERED, staying), step(CallOutcome.ANSWERED, leaving), change=change((0, 0, b"state"))
    )
    assert staying.waits
    assert not cart.is_made()


def test_duplicate_call_is_reported_as_parked_only_at_guard(bench: Bench, cart: Handle) -> None:
    """The report starts the caller's timeout, which must not run out before the guard has been evaluated."""
    pending = call(cart)
    assert cart.client.again(cart.number, "call", "add", b"", call=pending.call) == []
    assert ran(bench, step(CallOutcome.WAITS, pending))
    parked = Reply(*pending.call, Status.PARKED, None)
    assert cart.client.heard[-1] == parked
    assert cart.client.again(cart.number, "call", "add", b"", call=pending.call) == [parked]


def test_reset_discards_state_and_invalidates_ran_in_flight(bench: Bench, cart: Handle) -> None:
    assert ran(bench, change=change((0, 0, b"state")))
    pending, before = call(cart), bench.object("cart").state
    cart.reset()
    assert not ran(bench, step(CallOutcome.ANSWERED, pending), after=before)
    assert pending.waits
    assert not cart.is_made()


def test_change_patches_image_and_tables(bench: Bench, cart: Handle) -> None:
    ran(bench, change=change((0, 0, b"0123456789"), tables={1: {1: b"a", 2: b"b"}, 2: {1: b"c"}}))
    ran(bench, change=change((1, 3, b"abcd"), (8, 9, b""), tables={1: {1: None, 3: b"d"}, 2: None}))
    assert bench.object("cart").pickled.image == b"0abcd345679"
    assert bench.object("cart").pickled.tables == {1: {2: b"b", 3: b"d"}}


def test_split_change_takes_effect_with_last_part_also_after_restore(bench: Bench, cart: Handle) -> None:
    whole = change((0, 0, b"state"))
    assert ran(bench, change=whole[:4], is_whole=False)
    assert not cart.is_made()
    bench.machine = Machine.restore([bench.machine.dump()])
    assert ran(bench, change=whole[4:], part=1)
    assert bench.object("cart").pickled.image == b"state"
    assert whole[4:] not in bench.machine.dump()


def test_snapshot_restores_state_of_several_rows(bench: Bench, cart: Handle) -> None:
    image, tables = bytes(ROW_BYTES) + b"end", {1: dict.fromkeys(range(ROW_ENTRIES + 1), b"entry"), 2: {}}
    ran(bench, change=change((0, 0, image), tables=tables))
    restored = Machine.restore([bench.machine.dump()]).find("n", "cart")
    assert (restored.pickled.image, restored.pickled.tables, restored.state) == (
        image,
        tables,
        bench.object("cart").state,
    )


def test_end_of_callers_session_is_handled_exactly_once(bench: Bench, cart: Handle) -> None:
    other = bench.open().attach("Object", "cart", CLASS, b"")
    assert ran(bench, step(CallOutcome.ANSWERED, call(other)), listens=True)
    left = int(CallOutcome.UNCALLED), (*LEFT, other.client.id), None
    assert not ran(bench, left)
    other.client.close()
    assert ran(bench, left)
    assert not ran(bench, left)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("shop.Other", b""), "does not know the class"),
        ((CLASS, b"", 1, ""), "has version 2"),
        ((CLASS, b"", 3, ""), "has version 2"),
    ],
)
def test_call_with_unknown_class_or_other_version_raises(
    bench: Bench, arguments: tuple[Any, ...], message: str
) -> None:
    with pytest.raises(ClassMismatch, match=message):
        bench.open().attach("Object", "cart", *arguments).call("add", b"")


def test_snapshot_restores_the_timer_the_last_error_and_the_ended_sessions(bench: Bench, cart: Handle) -> None:
    other = bench.open().attach("Object", "cart", CLASS, b"")
    steps = [step(CallOutcome.ANSWERED, call(each)) for each in (cart, other)]
    ran(bench, *steps, change=change((0, 0, b"state")), due_ms=500, last_error="boom", listens=True, now_ms=400)
    other.client.close()
    machine = Machine.restore([bench.machine.dump()])
    restored = machine.find("n", "cart")
    assert (restored.due_ms, restored.last_error, machine.now_ms) == (500, "boom", 400)
    assert (restored.holders(), restored.missed) == ((cart.client.id,), [other.client.id])
    assert (restored.written_by, restored.is_initial()) == ((2, ""), False)


def test_client_with_other_constructor_arguments_is_refused_but_may_read_them(bench: Bench) -> None:
    client = bench.open()
    client.attach("Object", "cart", CLASS, b"first", 2, "")
    with pytest.raises(ObjectMismatch, match=r"was made with other arguments of shop\.Cart"):
        client.attach("Object", "cart", CLASS, b"second", 2, "").is_made()
    assert client.attach("Object", "cart", CLASS, None).made_of() == b"first"


@pytest.mark.parametrize(
    ("other", "message"),
    [
        (("Object", "cart", "shop.Other", b""), r"is a shop\.Cart, not a shop\.Other"),
        (("Lock", "cart"), r"is a shop\.Cart\(\), not a Lock\(\)"),
    ],
)
def test_mismatch_names_the_class(cart: Handle, other: tuple[Any, ...], message: str) -> None:
    with pytest.raises(ObjectMismatch, match=message):
        cart.client.attach(*other).is_made()


def test_object_with_malformed_arguments_is_refused(bench: Bench) -> None:
    with pytest.raises(TypeError, match="is made of the name"):
        bench.open().attach("Object", "cart", CLASS, "text").is_made()


def test_read_and_follower_wait_for_the_worker_without_becoming_callers(bench: Bench, cart: Handle) -> None:
    digest = bytes(DIGEST_BYTES)
    with pytest.raises(ValueError, match="digest"):
        cart.follow("total", b"", digest[1:])
    pendings = [cart.parked("look", "2:total", b"1"), cart.parked("follow", "total", b"2", digest)]
    known = bench.object("cart")
    payloads = [payload for _, payload in known.for_worker().waiting]
    assert payloads == [("2:total", b"1", True), (FOLLOW_PREFIX + "total", digest + b"2", True)]
    assert [known.title(waiter) for waiter in known.waiting] == ["Cart.total", "follow(Cart.total)"]
    assert ran(bench, *[step(CallOutcome.ANSWERED, pending, b"") for pending in pendings], listens=True)
    assert not known.holders()


@pytest.mark.parametrize(
    "operation", [("look", "total", b""), ("follow", "total", b"", bytes(DIGEST_BYTES)), ("reset",), ("reset_as", 2)]
)
def test_object_whose_class_was_removed_refuses_calls(bench: Bench, cart: Handle, operation: tuple[Any, ...]) -> None:
    bench.do(Forget("n", CLASS))
    with pytest.raises(ClassMismatch, match="does not know the class"):
        getattr(cart, operation[0])(*operation[1:])


def test_reset_by_a_version_that_is_not_served_is_refused(bench: Bench, cart: Handle) -> None:
    ran(bench, change=change((0, 0, b"state")), due_ms=500, last_error="boom")
    with pytest.raises(ClassMismatch, match="does not serve"):
        cart.reset_as(1)
    known = bench.object("cart")
    assert known.summary() == {"kind": "Cart", "class": CLASS, "version": 2, "trouble": "boom"}
    cart.reset_as(2)
    assert (cart.is_made(), known.is_initial(), known.due_ms, known.last_error) == (False, True, None, "")
    assert known.footprint == type(known).footprint


def test_call_that_is_sent_on_waits_with_its_new_method(bench: Bench, cart: Handle) -> None:
    pending = call(cart)
    assert ran(bench, step(CallOutcome.SENT_ON, pending, ("take", b"1")))
    assert bench.object("cart").calls_at_guards() == [((cart.client.id, *pending.call), "take", b"1")]


def test_claim_shows_its_last_successful_taker_also_after_a_restore(bench: Bench) -> None:
    for label, answer in ("ann", pack_value(1)), ("bob", pack_value(None)), ("cid", ("ValueError", (), "", 0)):
        pending = bench.open(label).attach("Object", "cart", CLAIM, b"").parked("call", "take", b"")
        ran(bench, step(CallOutcome.ANSWERED, pending, answer), due_ms=5_000)
    pending = bench.open("dan").attach("Object", "cart", CLAIM, b"").parked("call", "other", b"")
    ran(bench, step(CallOutcome.ANSWERED, pending, pack_value(1)), due_ms=5_000)
    summary = Machine.restore([bench.machine.dump()]).find("n", "cart").summary()
    assert (summary["taken_by"], summary["taken_until"]) == ("ann", 5)
    ran(bench, due_ms=None)
    assert "taken_by" not in bench.object("cart").summary()


@pytest.mark.parametrize(("version", "reports"), [(GUARD_TIMEOUTS_SINCE - 1, 1), (GUARD_TIMEOUTS_SINCE, 0)])
def test_older_logs_report_a_duplicate_call_as_parked_before_its_guard(version: int, reports: int) -> None:
    bench = bench_of(version)
    bench.do(Define("n", 2, Program(CLASS, ()).encode(), replaces=False))
    cart = bench.open().attach("Object", "cart", CLASS, b"")
    pending = call(cart)
    assert len(cart.client.again(cart.number, "call", "add", b"", call=pending.call)) == reports


def test_client_learns_what_the_group_supports(cart: Handle) -> None:
    assert (cart.machine_version(), cart.can_spend()) == (MACHINE_VERSION, True)


def test_ran_has_no_effect_on_an_object_in_quarantine(bench: Bench, cart: Handle) -> None:
    """The leader would otherwise answer reads from a state that was never stored."""
    bench.mark_broken("cart")
    assert not ran(bench, change=change((0, 0, b"state")))


def test_error_of_a_timer_is_no_failure_to_load(bench: Bench, cart: Handle) -> None:
    written = pack(Change(bench.machine.classes.find("n", CLASS).writer, False, [(0, 0, b"state")], {}))
    ran(bench, change=written, last_error="its timer has raised")
    assert not bench.object("cart").has_failed_to_load
    bench.do(Forget("n", CLASS))
    ran(bench, last_error="its timer has raised")
    assert not bench.object("cart").has_failed_to_load
    assert not bench.object("cart").is_election


def test_restored_tables_count_for_the_total_quota(bench: Bench, cart: Handle) -> None:
    ran(bench, change=change((0, 0, b"state"), tables={1: {0: bytes(1000)}}))
    assert Machine.restore([bench.machine.dump()]).registry.total.bytes == bench.machine.registry.total.bytes
    assert bench.object("cart").footprint > type(bench.object("cart")).footprint + 1000


@pytest.mark.parametrize(("who", "leader"), [("42", 42), ("", None)])
def test_leader_of_an_election_is_found_in_its_image(who: str, leader: int | None) -> None:
    assert leader_in(pickle.dumps({"_who": who, "_name": "ann"}, protocol=5)) == leader
    assert leader_in(b"") is None


@pytest.mark.parametrize("fence", [1, 300, 70_000, 2**31, 359_836_940_847_475, 2**53])
def test_image_of_an_election_shows_each_new_term(fence: int) -> None:
    first, second = (pickle.dumps({"_who": "", "_fence": number}, protocol=5) for number in (fence, fence + 1))
    assert term_in(first) != term_in(second)


def test_expired_caller_has_not_held_the_object(bench: Bench, cart: Handle) -> None:
    """Otherwise a `Pool` whose workers have called it would raise the alert about lost leases."""
    ran(bench, step(CallOutcome.ANSWERED, call(cart)), listens=True)
    assert bench.object("cart").holders() == (cart.client.id,)
    assert not bench.expire(cart.client).expired.holdings


def test_worker_is_told_of_a_withdrawn_call(bench: Bench, cart: Handle) -> None:
    """Otherwise its next `Ran` could answer that call, and would be ignored."""
    pending = call(cart)
    pending.withdraw()
    assert (bench.object("cart"), Tag.GONE, (cart.client.id, *pending.call)) in bench.last.news


def test_new_class_clears_the_error_of_the_former() -> None:
    bench = bench_of()
    bench.do(Define("n", 2, Program(CLASS, ()).encode(), replaces=False))
    call(bench.open().attach("Object", "cart", CLASS, b""))
    ran(bench, change=change((0, 0, b"state")), last_error="its timer failed")
    bench.do(Define("n", 3, Program(CLASS, ()).encode(), replaces=False))
    assert not bench.object("cart").has_failed_to_load


@pytest.mark.parametrize(("version", "is_dropped"), [(REVISED_SINCE - 1, False), (REVISED_SINCE, True)])
def test_object_that_a_method_has_made_fresh_again_is_dropped_except_in_older_logs(
    version: int, is_dropped: bool
) -> None:
    bench = bench_of(version)
    bench.do(Define("n", 2, Program(CLASS, ()).encode(), replaces=False))
    cart = bench.open().attach("Object", "cart", CLASS, b"")
    ran(bench, change=change((0, 0, b"state")))
    ran(bench, change=pack(Change((2, ""), True, (), {})))
    cart.detach()
    assert (bench.object("cart") is None) == is_dropped


def test_ran_takes_effect_although_a_call_that_it_leaves_at_a_guard_has_gone(bench: Bench, cart: Handle) -> None:
    """Otherwise callers that keep timing out could hold up all others."""
    staying, leaving = call(cart), call(cart)
    leaving.withdraw()
    assert ran(bench, step(CallOutcome.ANSWERED, staying, b"result"), step(CallOutcome.WAITS, leaving))
    assert staying.outcome() == b"result"


def test_class_of_a_user_does_not_adopt_arguments_that_look_like_a_new_rate(bench: Bench) -> None:
    digest = bench.machine.classes.find("n", CLASS).digest
    old, new = (DataCodec({}).dumps([[calls, 600], {}]) for calls in (2, 5))
    first = bench.open().attach("Object", "cart", CLASS, old, 2, digest)
    ran(bench, change=change((0, 0, b"state")))
    first.detach()
    with pytest.raises(ObjectMismatch):
        bench.open().attach("Object", "cart", CLASS, new, 2, digest).is_made()


@pytest.mark.parametrize(("version", "taken_by"), [(TAKERS_SINCE - 1, ""), (TAKERS_SINCE, "ann")])
def test_snapshot_has_the_taker_of_a_claim_only_if_all_replicas_record_it(version: int, taken_by: str) -> None:
    bench = bench_of(version)
    pending = bench.open("ann").attach("Object", "cart", CLAIM, b"").parked("call", "take", b"")
    ran(bench, step(CallOutcome.ANSWERED, pending, pack_value(1)), due_ms=5_000)
    assert Machine.restore([bench.machine.dump()]).find("n", "cart").summary()["taken_by"] == taken_by


def test_answer_of_a_users_resize_is_not_taken_for_a_rate(bench: Bench, cart: Handle) -> None:
    pending = cart.parked("call", "resize", b"")
    ran(bench, step(CallOutcome.ANSWERED, pending, DataCodec({}).dumps((2, 600))))
    assert bench.object("cart").for_worker().rate == ()


@pytest.mark.parametrize("class_name", [ELECTION, CLASS])
def test_only_an_election_shows_a_holder(bench: Bench, class_name: str) -> None:
    obj = bench.open().attach("Object", "cart", class_name, b"")
    image = pickle.dumps({"_who": str(obj.client.id), "_name": "ann"}, protocol=5)
    ran(bench, step(CallOutcome.ANSWERED, call(obj)), change=change((0, 0, image)), listens=True)
    assert bench.object("cart").shown_holders() == ([{"session": obj.client.id}] if class_name == ELECTION else [])


def test_election_shows_no_holder_whose_session_has_ended(bench: Bench) -> None:
    """The image names that session until a worker has run the `@left` method."""
    obj = bench.open().attach("Object", "cart", ELECTION, b"")
    image = pickle.dumps({"_who": str(obj.client.id), "_name": "ann"}, protocol=5)
    ran(bench, step(CallOutcome.ANSWERED, call(obj)), change=change((0, 0, image)), listens=True)
    election = bench.object("cart")
    bench.expire(obj.client)
    assert election.shown_holders() == []


def test_other_version_is_refused_by_an_object_that_exists(bench: Bench, cart: Handle) -> None:
    with pytest.raises(ClassMismatch, match="has version 2"):
        cart.client.attach("Object", "cart", CLASS, b"", 1, "").is_made()


@pytest.mark.parametrize(("version", "attached"), [(EQUAL_ARGUMENTS_SINCE - 1, 1), (EQUAL_ARGUMENTS_SINCE, 2)])
def test_client_attaches_without_constructor_arguments_only_if_it_can_read_them(version: int, attached: int) -> None:
    client = bench_of(version).open()
    for arguments in b"", None:
        client.attach("Object", "cart", CLAIM, arguments)
    assert client.bench.object("cart").attached == attached


def test_operator_cannot_resize_an_object_that_is_no_rate_limiter(cart: Handle) -> None:
    with pytest.raises(ObjectMismatch):
        cart.client.attach("Object", "cart", RATE_LIMITER).is_made()


def test_snapshot_has_no_taker_for_a_users_method_named_take(bench: Bench, cart: Handle) -> None:
    ran(bench, step(CallOutcome.ANSWERED, cart.parked("call", "take", b""), pack_value(1)))
    assert not list(bench.object("cart").dump_rows())


def test_present_class_is_no_former_writer_although_a_copy_of_it_is_kept(bench: Bench, cart: Handle) -> None:
    present = definition(3)
    for namespace in "n", former_namespace("n", present.writer):
        bench.machine.classes.load(namespace, present.version, present.data)
    ran(bench, change=pack(Change(present.writer, False, [(0, 0, b"state")], {})))
    assert bench.object("cart").former_writer() is None


def test_served_class_may_run_an_object_of_a_later_version_only_after_a_reset(bench: Bench, cart: Handle) -> None:
    served, present = definition(2), definition(3, 2)
    bench.machine.classes.load(former_namespace("n", served.writer), served.version, served.data)
    bench.machine.classes.add(present)
    ran(bench, change=pack(Change(present.writer, False, [(0, 0, b"state")], {})))
    assert not bench.object("cart").may_stay_with_served_class
    cart.reset_as(3)
    assert bench.object("cart").may_stay_with_served_class


def test_worker_gets_the_former_class_that_has_written_the_state(bench: Bench, cart: Handle) -> None:
    former = definition(1)
    bench.machine.classes.load(former_namespace("n", former.writer), former.version, former.data)
    ran(bench, change=pack(Change(former.writer, False, [(0, 0, b"state")], {})))
    assert bench.object("cart").for_worker().writer == former.data


def test_class_without_a_left_method_records_no_callers(bench: Bench, cart: Handle) -> None:
    ran(bench, step(CallOutcome.ANSWERED, call(cart)))
    assert not bench.object("cart").holders()


def test_object_that_is_as_it_was_made_stays_fresh_in_older_logs() -> None:
    bench = bench_of(REVISED_SINCE - 1)
    bench.open().attach("Object", "cart", CLAIM, b"")
    ran(bench, change=pack(Change((1, ""), True, [(0, 0, b"state")], {})))
    assert bench.object("cart").is_initial()
