# SPDX-License-Identifier: Apache-2.0
"""Estimating the age of a fence or slot from counters that the replica samples once a second."""

import random

import pytest

import dthreading.queue
from dthreading.objects import named, replicated
from dthreading.objects.ready import Election
from dthreading.testing.local import local_group
from dthreading.wire.admin.listing import state_of
from dthreading.wire.messages import Call, Query
from replicas.machine.sessions import Session
from replicas.replica.admin import ages as ages_module
from replicas.replica.admin.ages import SAMPLE_MS, SAMPLES_MAX, Ages, Observer
from replicas.replica.admin.status import Losses
from tests.replicas.replica.harness import Group

YEAR_MS = 365 * 86_400_000


def test_age_is_bounded_by_adjacent_samples() -> None:
    """Anything older than the first sample is at least as old as that sample."""
    ages = Ages()
    ages.due_ms = 1_000
    for now_ms, fence in (1_000, 5), (2_000, 5), (3_000, 8), (4_000, 8):
        ages.sample(10 * fence, fence, 0, now_ms, {})
    assert ages.of_fence(8, 10_000) == (7_000, 8_000)
    assert ages.of_slot(61, 10_000) == (7_000, 8_000)
    assert ages.of_fence(5, 10_000) == (9_000, None)
    assert ages.of_fence(5, 10_000).shown() == {"for_s": 9.0, "or_longer": True}
    assert ages.of_fence(8, 10_000).shown() == {"for_s": 7.0}
    assert ages.of_fence(9, 4_100) == (0, 100), "since the last look"


def test_age_range_widens_for_entries_applied_during_catch_up() -> None:
    """The replica hears nothing for a minute, or finds that it lacks entries, and then applies them."""
    ages = Ages()
    ages.sample(10, 1, 10, 1_000, {})
    ages.sample(10, 1, 50, 2_000, {})  # other replicas are ahead
    ages.sample(40, 4, 50, 3_000, {})
    ages.sample(40, 4, 50, 60_000, {})  # it has not heard a leader for a long time
    ages.sample(50, 5, 50, 61_000, {})
    age = ages.of_fence(4, 62_000)
    assert age == (1_000, 60_000)
    assert age.shown() == {"for_s": 1.0, "or_longer": True}


def test_samples_stay_bounded_and_accurate_over_years() -> None:
    """The group grants a lock every second."""
    ages, now_ms, step = Ages(), 0, 0
    while now_ms < 2 * YEAR_MS:
        step += 1
        now_ms += (
            SAMPLE_MS if step < 5_000 else max(SAMPLE_MS, now_ms // 2_000)
        )  # the longest interval that still thins out old samples
        ages.due_ms = now_ms
        ages.sample(step, now_ms, 0, now_ms, {})
        assert len(ages._timeline._samples) <= SAMPLES_MAX
    for ago_ms in 10_000, 3_600_000, 40 * 86_400_000, YEAR_MS:
        least_ms, most_ms = ages.of_fence(now_ms - ago_ms, now_ms)
        assert least_ms <= ago_ms <= most_ms
        assert most_ms - least_ms <= max(2 * SAMPLE_MS, now_ms // 1_000, ago_ms // 40)


@pytest.fixture
def group():
    with local_group.group() as made:
        yield made


class Watch:
    """Samples an in-process group, by a clock of its own."""

    def __init__(self, group) -> None:
        self.group, self.ages, self.now_ms = group, Ages(), 0

    def wait(self, seconds: int) -> None:
        self.group.catch_up()
        machine = self.group.machine
        for _ in range(seconds):
            self.ages.sample(machine.applied, machine.fence, 0, self.now_ms, machine.registry.numbers)
            self.now_ms += SAMPLE_MS

    def shown(self, name: str) -> dict:
        self.group.catch_up()
        return (
            Observer(self.ages, None, self.now_ms, tuple)
            .answer(self.group.machine, Query(1, "locks", (name,)))
            .value[0]
        )


@pytest.mark.parametrize(("kind", "oldest_s"), [("Queue", 20), ("LifoQueue", 50), ("PriorityQueue", 50)])
def test_oldest_item_and_open_blocks_have_their_ages(group, kind: str, oldest_s: int) -> None:
    watch, jobs = Watch(group), getattr(dthreading.queue, kind)(name="jobs")
    watch.wait(1)
    jobs.put((5000, "first"))
    watch.wait(30)
    jobs.put_many([(number, "") for number in random.Random(1).sample(range(9000), 3000)])
    watch.wait(5)
    assert watch.shown("jobs")["unserved_s"] == 35
    with jobs.task():
        watch.wait(10)
        with jobs.tasks(2):
            watch.wait(5)
            shown = watch.shown("jobs")
    assert (shown["oldest"], shown["unserved_s"]) == ({"for_s": oldest_s}, 0)
    assert [(one["block_items"], one["for_s"]) for one in shown["holders"]] == [(1, 15), (2, 5)]
    assert watch.shown("jobs")["unserved_s"] == 5


def test_delay_of_an_item_does_not_put_its_queue_behind(group) -> None:
    watch, jobs = Watch(group), dthreading.queue.Queue(name="jobs")
    jobs.put("later", delay=100)
    watch.wait(100)
    group.clock.advance(101)
    watch.wait(5)
    shown = watch.shown("jobs")
    assert (shown["oldest"]["for_s"], shown["behind_s"]) == (105, 5)


def test_lane_that_waits_for_a_retry_has_an_age_and_is_not_said_to_lack_consumers(group) -> None:
    watch, jobs = Watch(group), dthreading.queue.Queue(name="jobs", retry_delay=1000)
    watch.wait(1)
    jobs.put_many(["fails", "waits"], lane="acme")
    with pytest.raises(OSError, match="down"), jobs.task():
        raise OSError("down")
    watch.wait(70)
    shown = watch.shown("jobs")
    assert (shown["oldest"], shown["behind_s"], shown["unserved_s"], shown["held"]) == ({"for_s": 70}, 70, 0, 1)


def test_job_in_its_backoff_has_an_age(group) -> None:
    """`dthreading why` advises `max_deliveries` only for a queue that has an oldest item."""
    watch, jobs = Watch(group), dthreading.queue.Queue(name="jobs")
    watch.wait(1)
    jobs.put("fails")
    for _ in range(3):
        with pytest.raises(OSError, match="down"), jobs.task():
            raise OSError("down")
    watch.wait(70)
    shown = watch.shown("jobs")
    assert (shown["size"], shown["oldest"], shown["unserved_s"]) == (1, {"for_s": 70}, 0)


@pytest.mark.parametrize(("is_older_than_replica", "text"), [(False, "20 s"), (True, "at least 20 s")])
def test_vacancy_that_began_before_a_restart_is_a_lower_bound(group, is_older_than_replica: bool, text: str) -> None:
    watch = Watch(group)
    if not is_older_than_replica:
        watch.wait(1)
    election = named("planner", Election)
    assert election.leader() is None
    watch.wait(5)
    assert ("is_undecided" in watch.shown("planner")) is is_older_than_replica
    watch.wait(15)
    assert state_of(watch.shown("planner")) == f"no leader for {text}"


def test_election_is_leaderless_since_its_last_term(group) -> None:
    watch, election = Watch(group), named("planner", Election)
    assert election.leader() is None
    watch.wait(20)
    assert watch.shown("planner")["leaderless_s"] == 20
    with election.leading():
        watch.wait(5)
        assert "leaderless_s" not in watch.shown("planner")
    watch.wait(7)
    assert watch.shown("planner")["leaderless_s"] == 7
    with election.leading():  # between two samples
        pass
    assert watch.shown("planner")["leaderless_s"] == 0
    watch.wait(3)
    assert watch.shown("planner")["leaderless_s"] == 3


@replicated
class Wordy(Election):
    """Its own data hides the leader from the replicas."""

    def __init__(self) -> None:
        self.notes = "x" * 5000
        super().__init__()


def test_election_whose_leader_cannot_be_seen_is_not_called_leaderless(group) -> None:
    named("planner", Wordy).lead()
    assert "leaderless_s" not in Watch(group).shown("planner")


def test_lost_leader_is_said_to_have_held_only_its_election(group) -> None:
    losses = Losses()
    with named("planner", Election).leading():
        (session,) = group.machine.sessions.values()
        held = list(session.holdings.values())
        losses.note_expired(Session(1, b"", 1000, held[0].namespace, "shop.py"), held)
    assert losses.latest[0].text.endswith(": it held Election 'planner'")


def test_elections_are_listed_if_not_all_objects_fit(group) -> None:
    locks = [dthreading.Lock(name=f"lock {number}") for number in range(3)]
    for lock in locks:
        lock.acquire()
    deserted = named("deserted", Election)
    assert deserted.leader() is None
    with named("led", Election).leading():
        group.catch_up()
        names = [entry["name"] for entry in group.machine.describe("locks", ("", 5))]
    assert names == ["deserted", "lock 0", "lock 1", "lock 2", "led"]
    for lock in locks:
        lock.release()


def test_many_queues_take_turns_and_keep_few_samples(group, monkeypatch) -> None:
    monkeypatch.setattr(ages_module, "OBJECTS_AT_ONCE", 2)
    watch, queues = Watch(group), [dthreading.queue.Queue(name=f"jobs {number}") for number in range(3)]
    for _ in range(600):
        for jobs in queues:
            jobs.put(0)
        watch.wait(1)
    assert [watch.shown(f"jobs {number}")["oldest"]["for_s"] for number in range(3)] == [599, 600, 600]
    assert max(len(one._samples) for one in watch.ages._queues.values()) <= 250
    for jobs in queues:
        jobs.get_many(600)
        jobs.task_done(600)
    watch.wait(2)
    assert not watch.ages._queues


def test_oldest_blocks_are_listed_if_not_all_fit(monkeypatch) -> None:
    monkeypatch.setattr("replicas.replica.admin.ages.WAITERS_MAX", 2)
    group = Group()
    leader = group.leader()
    sessions = {connection: group.open(leader, connection) for connection in (7, 8)}
    for connection, session in sessions.items():
        group.attach(leader, connection, session, "Queue", 0, False)
    for block, connection in enumerate((7, 8, 7), 1):
        session = sessions[connection]
        group.send(leader, connection, Call(session, block, 1, 1, "put", (True, b"job"), False))
        group.send(leader, connection, Call(session, block, 2, 1, "get_many", (True, 1, 1, block), False))
    group.send(leader, 9, Query(1, "locks", ()))
    (shown,) = group.received[9][0].value
    assert [holder["thread"] for holder in shown["holders"]] == [1, 2]
