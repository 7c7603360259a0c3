# SPDX-License-Identifier: Apache-2.0
"""Alarms ring on time and never early: on an idle group, after failovers and restarts, and with skewed clocks."""

from functools import partial
from typing import Any

import pytest

from dthreading.wire import messages as wire
from dthreading.wire.versions import MACHINE_VERSION
from replicas.machine.core import Machine
from replicas.machine.log_commands import Time, codec
from replicas.objects import KINDS, OPERATION_NAMES
from replicas.objects.base import Caller, Replicated, Services, operation
from replicas.objects.clock import SOON, WORK_AT_ONCE, HostClocks
from replicas.paxos.messages import Accepted, TakeOver
from replicas.replica.proposer import DRIFT_MAX, RENEW_US, Timekeeper
from tests.replicas.machine.harness import Bench, bench_of, new_machine
from tests.replicas.replica.harness import Group, other_than

SECOND = 1_000_000
HOUR = 3600 * SECOND
DAY = 24 * HOUR


class Delay(Replicated):
    """`put` starts a delay, after which so many items are to be handled. `qsize` says how many are left."""

    kind = "Delay"

    def __init__(self, machine: Services) -> None:
        super().__init__(machine)
        self.delay_us, self.due_us, self.left = 0, 0, 0

    @operation
    def put(self, call: Caller, delay_us: int, items: int) -> None:
        self.delay_us, self.due_us, self.left = delay_us, 0, items
        self.machine.clock.set_alarm(self.number, SOON)

    @operation(reads=True)
    def qsize(self, call: Caller) -> int:
        return self.left

    def on_time(self, most: int) -> int | None:
        now_us = self.machine.clock.now_us
        self.due_us = self.due_us or now_us + self.delay_us
        if self.due_us <= now_us:
            self.left = max(0, self.left - most)
        return self.due_us if self.left else None

    def is_initial(self) -> bool:
        return not self.left

    def dump(self) -> tuple[Any, ...]:
        return self.delay_us, self.due_us, self.left

    def load(self, state: tuple[Any, ...]) -> None:
        self.delay_us, self.due_us, self.left = state


@pytest.fixture(autouse=True)
def _delay_kind(monkeypatch: pytest.MonkeyPatch) -> None:
    assert set(Delay.operations) <= OPERATION_NAMES
    monkeypatch.setitem(KINDS, Delay.kind, Delay)


class Delayed(Group):
    """A group whose hosts' wall clocks are hours apart, with a delay that has just begun."""

    def __init__(self, delay_ms: int, items: int = 1) -> None:
        super().__init__(version=MACHINE_VERSION)
        for n, replica in self.replicas.items():
            replica._leader.time._read_clocks = lambda n=n: HostClocks(n, self.now_ms * 1000 + n * SECOND, -n, n * HOUR)  # type: ignore[misc]
        self.at = self.leader()
        self.session = self.open(self.at, 1)
        self.attach(self.at, 1, self.session, Delay.kind)
        self.send(self.at, 1, wire.Call(self.session, 0, 1, 1, "put", (delay_ms * 1000, items), False))
        self.due_ms = self.now_ms + delay_ms

    def left(self) -> int:
        found: Any = self.replicas[self.leader()].machine.registry.find("test", "x")
        return 0 if found is None else int(found.left)


def test_idle_group_logs_the_time_once_for_a_short_delay() -> None:
    group = Delayed(2000)
    group.pass_ms(500)
    leader = group.replicas[group.at]
    applied = leader.machine.applied
    group.pass_ms(1498, step_ms=2)
    assert (leader.machine.applied, group.left()) == (applied, 1)
    assert leader.wake_ms <= group.due_ms + 2
    group.pass_ms(3, step_ms=1)
    assert (leader.machine.applied, group.left()) == (applied + 1, 0)


def test_idle_group_logs_the_time_every_five_seconds_while_an_alarm_is_pending() -> None:
    group = Delayed(60_000)
    clock = group.replicas[group.at].machine.clock
    began_us, logged_s = clock.now_us, set()
    for _ in range(12):
        group.pass_ms(1000)
        logged_s.add((clock.now_us - began_us) // SECOND)
    assert (logged_s, group.left()) == ({0, 5, 10}, 1)


def test_group_without_alarms_never_logs_the_time() -> None:
    group = Group()
    group.isolate(group.leader())
    group.pass_ms(3000)
    assert [replica.machine.clock.slot for replica in group.replicas.values()] == [0, 0, 0]


def test_delay_goes_on_across_a_failover_between_skewed_clocks() -> None:
    group = Delayed(6000)
    group.pass_ms(2000)
    group.isolate(group.at)
    group.pass_ms(group.due_ms - group.now_ms - 20)
    assert group.leader() != group.at
    assert group.left() == 1
    group.pass_ms(200)
    assert group.left() == 0


def test_read_is_answered_after_the_alarms_that_were_due_when_it_came() -> None:
    group = Delayed(100)
    group.now_ms += 101
    group.replicas[group.at].tick(group.now_ms)
    group.send(group.at, 1, wire.Call(group.session, 0, 2, 1, "qsize", (), False))
    assert group.replies(1)[-1].value == 0


def test_calls_that_arrive_during_a_part_do_not_add_a_part_each() -> None:
    group = Delayed(100, items := 100 * WORK_AT_ONCE)
    group.now_ms += 101
    group.held.add(Accepted)
    for call_slot in range(1, 9):
        group.replicas[group.at].tick(group.now_ms)
        group.send(group.at, 1, wire.Call(group.session, call_slot, 1, 1, "qsize", (), False))
    group.held.clear()
    group.deliver_all()
    assert len(group.replies(1)) == 9
    assert WORK_AT_ONCE <= items - group.replies(1)[-1].value <= 2 * WORK_AT_ONCE


@pytest.mark.parametrize("is_forwarded", [False, True])
def test_call_that_arrives_during_a_part_follows_the_current_time(is_forwarded: bool) -> None:
    group = Delayed(100, WORK_AT_ONCE + 1)
    replica = other_than(group.at) if is_forwarded else group.at
    session = group.open(replica, 2)
    group.attach(replica, 2, session, Delay.kind)
    group.held.add(Accepted)
    for pause_ms in (101, 1):
        group.now_ms += pause_ms
        group.replicas[group.at].tick(group.now_ms)
    group.send(replica, 2, wire.Call(session, 0, 1, 1, "qsize", (), False))
    group.held.clear()
    group.deliver_all()
    assert group.replies(2)[-1].value == 0


def test_followers_log_their_clocks_once_for_each_leader() -> None:
    group = Delayed(6000)
    group.pass_ms(500)
    assert set(group.replicas[group.at].machine.clock.offsets) == {1, 2, 3, -1, -2, -3}


class Drifting(Group):
    """A group whose followers' clocks gain on the leader's, which has logged the time once."""

    def __init__(self, drift: float) -> None:
        super().__init__()
        self.at = self.leader()
        self.drift = drift
        self.jumped_us = 0
        """How far the followers' clocks have jumped."""
        self.skipped_us = 0
        """Time that has passed for the hosts' clocks, but without ticks, which would take too long."""
        for number, replica in self.replicas.items():
            replica._leader.time._read_clocks = partial(self.clocks_of, number)
        self.session = self.open(self.at, 1)
        self.attach(self.at, 1, self.session, Delay.kind)
        self.calls = 0
        self.begin_delay(1)
        self.pass_ms(100)

    def clocks_of(self, number: int) -> HostClocks:
        steady_us = self.now_ms * 1000 + self.skipped_us
        if number != self.at:
            steady_us += int(steady_us * self.drift) + self.jumped_us
        return HostClocks(number, steady_us, -number, steady_us + number * HOUR)

    def begin_delay(self, delay_us: int) -> None:
        self.calls += 1
        self.send(self.at, 1, wire.Call(self.session, 0, self.calls, 1, "put", (delay_us, 1), False))

    def passed_after_restart(self, number: int, down_us: int, *, reboots: bool) -> int:
        """Stops all replicas. Returns by how much that one advances the group's clock if it comes back and leads."""
        machine = Machine.restore([self.replicas[number].machine.dump()])
        self.skipped_us += down_us
        host = self.clocks_of(number)
        if reboots:
            host = host._replace(boot=99, steady_us=SECOND)
        keeper = Timekeeper(lambda: host, lambda _: None)
        keeper.start_leading(machine)
        return keeper.now_us - machine.clock.now_us


REBOOTS = pytest.mark.parametrize("reboots", [False, True])


@pytest.mark.parametrize("heartbeats", [0, 5])
def test_delay_is_on_time_after_the_failover_of_a_leader_of_thirty_days(heartbeats: int) -> None:
    group = Drifting(drift=50e-6)
    group.skipped_us += 30 * DAY
    group.begin_delay(6 * SECOND)
    due_ms = group.now_ms + 6000
    group.pass_ms(20 * heartbeats)
    group.isolate(group.at)
    group.pass_ms(due_ms - group.now_ms - 20)
    assert group.leader() != group.at
    delay: Any = group.replicas[group.leader()].machine.registry.find("test", "x")
    assert delay.left == 1
    group.pass_ms(200 if heartbeats else 1000)
    assert delay.left == 0


@REBOOTS
@pytest.mark.parametrize("led_us", [50 * SECOND, 30 * DAY])
def test_restarted_follower_does_not_add_the_drift_since_its_reading(reboots: bool, led_us: int) -> None:
    """The group stops before the follower can log another reading."""
    group = Drifting(drift=0.009)
    group.skipped_us += led_us
    follower = group.replicas[other_than(group.at)]
    follower._leader.time.follow = lambda *_: []  # type: ignore[method-assign]
    group.begin_delay(HOUR)
    group.pass_ms(100)
    assert group.passed_after_restart(other_than(group.at), SECOND, reboots=reboots) <= 1.1 * SECOND * 1.009


@REBOOTS
def test_restarted_follower_of_a_leader_of_thirty_days_counts_the_outage(reboots: bool) -> None:
    group = Drifting(drift=50e-6)
    for led_us in 30 * DAY, RENEW_US // 2:
        group.skipped_us += led_us
        group.begin_delay(DAY)
        group.pass_ms(200)
    passed_us = group.passed_after_restart(other_than(group.at), HOUR, reboots=reboots)
    assert HOUR - RENEW_US * DRIFT_MAX < passed_us < HOUR + SECOND


@REBOOTS
def test_restarted_leader_of_thirty_days_counts_the_outage(reboots: bool) -> None:
    group = Drifting(drift=50e-6)
    group.skipped_us += 30 * DAY
    group.begin_delay(DAY)
    assert group.passed_after_restart(group.at, HOUR, reboots=reboots) == HOUR


def test_successor_does_not_add_an_earlier_jump_of_its_clock() -> None:
    group = Drifting(drift=0)
    group.jumped_us = HOUR
    group.begin_delay(60 * SECOND)
    group.pass_ms(100)
    group.isolate(group.at)
    group.pass_ms(3000)
    assert group.leader() != group.at
    assert group.replicas[group.leader()].machine.registry.find("test", "x").left == 1


def at(bench: Bench, now_us: int, *, round: int = 1) -> None:
    bench.do(Time(now_us, 1, 50 * SECOND + now_us, -1, HOUR + now_us, round, 1, is_leaders=True))


def delayed(bench: Bench, name: str, delay_us: int, items: int) -> Any:
    bench.open().attach(Delay.kind, name).put(delay_us, items)
    return bench.object(name)


@pytest.mark.parametrize(
    ("host", "passed_us"),
    [
        pytest.param(HostClocks(1, 57 * SECOND, -1, 9 * HOUR), 7 * SECOND, id="same boot, wall clock set"),
        pytest.param(HostClocks(2, SECOND, -1, HOUR + 7 * SECOND), 7 * SECOND, id="rebooted"),
        pytest.param(HostClocks(2, SECOND, -1, 0), 1, id="rebooted, wall clock lost"),
        pytest.param(HostClocks(2, 9 * HOUR, -2, 9 * HOUR), 1, id="another host"),
    ],
)
def test_restarted_leader_adds_only_time_that_is_known_to_have_passed(host: HostClocks, passed_us: int) -> None:
    bench = bench_of()
    delayed(bench, "x", HOUR, 1)
    at(bench, 0)
    restarted = Bench(Machine.restore([bench.machine.dump()]))
    restarted.leads(2)
    Timekeeper(lambda: host, lambda body: restarted.apply(body) and None).start_leading(restarted.machine)  # type: ignore[arg-type]
    assert restarted.machine.clock.now_us == passed_us
    assert set(restarted.machine.clock.offsets) == {host.boot, host.host}, "time that was lost is never made up"


def test_items_due_together_are_handled_in_parts_and_in_turn() -> None:
    bench = bench_of()
    large, small = delayed(bench, "large", 10, 3 * WORK_AT_ONCE), delayed(bench, "small", 20, 1)
    at(bench, 0)
    at(bench, 10)
    assert large.left == 2 * WORK_AT_ONCE
    at(bench, 20)
    assert (large.left, small.left) == (WORK_AT_ONCE * 3 // 2, 0)
    assert Machine.restore([bench.machine.dump()]).dump() == bench.machine.dump()


@pytest.mark.parametrize(("version", "round"), [(4, 1), (5, 0)])
def test_time_is_ignored_from_a_former_leader_and_below_version_5(version: int, round: int) -> None:
    bench = bench_of(version)
    at(bench, SECOND, round=round)
    assert bench.machine.clock.now_us == 0


def test_followers_reading_rings_no_alarm() -> None:
    bench = bench_of()
    waiting = delayed(bench, "x", 0, 1)
    bench.apply(codec.encode(Time(SECOND, 2, 0, -2, 0, 1, 1, is_leaders=False)))
    assert (waiting.left, bench.machine.clock.now_us) == (1, 0)


@pytest.mark.parametrize("event", ["hand-over", "new link"])
def test_leader_logs_the_time_for_a_successor_or_a_restarted_peer(event: str) -> None:
    """A replica that restarts would otherwise go on from an older entry, and the delay would end late."""
    group = Delayed(delay_ms=60_000)
    leader = group.replicas[group.at]
    group.pass_ms(1000)
    group.held = {TakeOver}
    leader.hand_over() if event == "hand-over" else leader.peer_linked(other_than(group.at))
    group.deliver_all()
    assert leader.machine.clock.now_us >= SECOND


def test_follower_does_not_wake_up_for_an_alarm() -> None:
    group = Delayed(delay_ms=200)
    follower = group.replicas[other_than(group.at)]
    group.pass_ms(180)
    assert follower.machine.clock.alarms.due
    assert follower.wake_ms == follower.paxos.wake_ms


def test_follower_queues_no_time_when_an_alarm_is_due() -> None:
    """It would keep these entries until it comes to lead."""
    group = Delayed(delay_ms=200)
    number = other_than(group.at)
    follower = group.replicas[number]
    group.pass_ms(180)
    group.isolate(number)
    group.pass_ms(200)
    assert follower.machine.clock.alarms.due
    assert not follower._leader.queued


def test_leader_wakes_up_for_an_alarm_before_its_next_heartbeat() -> None:
    group = Delayed(7)
    assert group.due_ms <= group.replicas[group.at].wake_ms <= group.due_ms + 1


def test_leader_that_leads_again_does_not_wait_for_a_time_that_it_has_proposed_in_vain() -> None:
    machine, proposed = new_machine(), []
    timekeeper = Timekeeper(lambda: HostClocks(1, SECOND, -1, HOUR), proposed.append)
    timekeeper.propose()
    timekeeper.stop_leading()
    timekeeper.start_leading(machine)
    machine.clock.set_alarm(1, SOON)
    timekeeper.check(machine.clock)
    assert len(proposed) == 2


def test_leader_does_not_wake_up_for_an_alarm_while_its_time_is_in_flight() -> None:
    group = Delayed(7)
    group.held = {Accepted}
    group.pass_ms(10, step_ms=10)
    leader = group.replicas[group.at]
    assert (group.left(), leader.wake_ms) == (1, leader.paxos.wake_ms)


def test_follower_offers_its_reading_once_to_each_leader() -> None:
    bench = bench_of()
    keeper, offers = Timekeeper(lambda: HostClocks(2, SECOND, -2, HOUR), lambda _: None), []
    for round in 2, 3:
        bench.leads(round)
        at(bench, round * SECOND, round=round)
        offers += [len(keeper.follow(bench.machine, (round, 1))) for _ in range(2)]
    assert offers == [1, 0, 1, 0]


def test_first_time_of_a_new_leader_is_later_than_the_applied_one() -> None:
    """Otherwise it would not count as being in flight."""
    bench, proposed = bench_of(), []
    delayed(bench, "x", HOUR, 1)
    at(bench, SECOND)
    Timekeeper(lambda: HostClocks(2, SECOND, -2, HOUR), proposed.append).start_leading(bench.machine)
    assert [codec.decode(body).now_us for body in proposed] == [SECOND + 1]
