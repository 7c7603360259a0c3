# SPDX-License-Identifier: Apache-2.0
"""The operation `declare`: which programs an unnamed queue keeps apart, also across a snapshot."""

import pytest

from dthreading.errors import AmbiguousName
from dthreading.wire.kinds.queue_items import joined
from dthreading.wire.kinds.queue_rules import (
    FILLS,
    LINEAGE_CHARS_MAX,
    ON_SERVERS,
    PUTS,
    REFUSE,
    REPORT,
    SHARES,
    TAKES,
    WAIT,
    WAITS,
    WORKS,
)
from dthreading.wire.messages import Lifetime
from dthreading.wire.versions import OWNERS_SINCE
from replicas.machine.core import Machine
from replicas.machine.snapshot_trial import faults_in
from replicas.objects.queues.ownership import ADVISED_USERS_MAX
from tests.replicas.machine.harness import bench_of
from tests.replicas.objects.queues.test_labels import put, take

PRODUCER = PUTS | FILLS
WORKER = TAKES | WORKS | WAITS
OWNER = PRODUCER | WORKER


class Program:
    """A session with a handle of the queue. Its label is the first id of its lineage."""

    def __init__(self, bench, lineage, kind="Queue", maxsize=0, retry_options=()):
        self.lineage = lineage
        self.client = bench.open(lineage.split()[0])
        arguments = () if kind == "SimpleQueue" else (maxsize, False, *retry_options)
        self.jobs = self.client.attach(kind, "jobs", *arguments, lifetime=Lifetime.AUTOMATIC)

    def declare(self, roles, if_owned=REFUSE):
        return self.jobs.declare(self.lineage, roles, if_owned)

    def wait_for_owner(self):
        return self.jobs.parked("declare", self.lineage, WORKER, WAIT)

    def take(self):
        item = self.jobs.get(False)
        self.client.acknowledge(self.client.last)
        return item


@pytest.fixture
def first(bench):
    return Program(bench, "first shell")


@pytest.fixture
def second(bench):
    return Program(bench, "second shell")


@pytest.fixture(params=["unchanged", "snapshot"])
def restart(request, bench):
    """Returns a function that does nothing, or replaces the machine with one that has loaded its snapshot."""

    def restore():
        if request.param == "snapshot":
            snapshot = bench.machine.dump()
            assert not faults_in([snapshot])
            bench.machine = Machine.restore([snapshot])

    return restore


def test_earlier_machine_version_has_no_declarations():
    with pytest.raises(TypeError, match="no operation 'declare'"):
        Program(bench_of(OWNERS_SINCE - 1), "first").declare(OWNER)


@pytest.mark.parametrize("arguments", [("x" * (LINEAGE_CHARS_MAX + 1), 1, 0), ("x", -1, 0), ("x", 128, 0), ("x", 1, 3)])
def test_invalid_declaration_is_refused(first, arguments):
    with pytest.raises(ValueError, match="not a valid declaration"):
        first.jobs.declare(*arguments)


@pytest.mark.parametrize(("roles", "if_owned"), [(PUTS, REFUSE), (TAKES, REFUSE), (WORKER, REFUSE), (OWNER, WAIT)])
def test_owner_keeps_another_program_out(first, second, restart, roles, if_owned):
    assert first.declare(OWNER) == ""
    restart()
    with pytest.raises(AmbiguousName, match=r"belongs to another program, first, .*private=True.*name="):
        second.declare(roles, if_owned)
    assert first.jobs.put(False, b"job") is None


@pytest.mark.parametrize("lineage", ["first shell", "child first shell", "shell"])
def test_owner_admits_its_relatives(bench, first, lineage):
    first.declare(OWNER)
    assert Program(bench, lineage).declare(OWNER) == ""


@pytest.mark.parametrize("roles", [PRODUCER, PRODUCER | TAKES, PUTS | WORKER, OWNER | SHARES])
def test_programs_that_own_nothing_share_the_queue(first, second, roles):
    assert (first.declare(roles), second.declare(roles)) == ("", "")


@pytest.mark.parametrize("kind", ["Queue", "SimpleQueue"])
def test_get_waits_until_the_owner_has_ended(bench, restart, kind):
    first, second = Program(bench, "first", kind), Program(bench, "second", kind)
    first.declare(OWNER)
    assert "belongs to another program, first" in second.declare(WORKER, REPORT)
    waiting = second.wait_for_owner()
    first.jobs.put(False, b"job")
    first.take()
    if kind == "Queue":
        first.jobs.task_done()  # the queue must go on watching a session that has no items left
    restart()
    assert waiting.waits
    first.client.close()
    assert waiting.outcome() == ""
    assert second.declare(OWNER) == ""


def test_get_goes_on_when_the_owner_shares_the_queue(first, second):
    first.declare(OWNER)
    waiting = second.wait_for_owner()
    first.declare(SHARES)
    assert waiting.outcome() == ""


def test_get_waits_for_the_last_of_two_related_owners(bench, first, second):
    child = Program(bench, "child first shell")
    first.declare(OWNER)
    child.declare(OWNER)
    waiting = second.wait_for_owner()
    first.client.close()
    assert waiting.waits
    child.client.close()
    assert waiting.outcome() == ""


def test_program_cannot_become_the_owner_beside_another(first, second):
    second.declare(WORKER)
    with pytest.raises(AmbiguousName, match="is used by another program, second"):
        first.declare(OWNER)


def test_program_cannot_become_the_owner_after_another_has_taken_its_item(first, second, restart):
    first.declare(PRODUCER)
    first.jobs.put(False, b"job")
    second.declare(WORKER)
    second.take()
    second.client.close()
    restart()
    with pytest.raises(AmbiguousName, match="meanwhile"):
        first.declare(WORKER)


def test_program_cannot_become_the_owner_of_another_ones_items(first, second):
    first.declare(WORKER)
    second.declare(PRODUCER)
    second.jobs.put(False, b"job")
    second.client.close()
    with pytest.raises(AmbiguousName, match="meanwhile"):
        first.declare(PRODUCER)


def test_producer_may_take_back_what_its_workers_have_left(first, second):
    first.declare(PRODUCER)
    first.jobs.put(False, b"job")
    second.declare(WORKER)
    second.take()
    assert first.declare(TAKES | WORKS) == ""


def test_refusal_ends_the_waiting_calls_and_lasts(bench, restart):
    first, second = Program(bench, "first", maxsize=1), Program(bench, "second", maxsize=1)
    first.declare(PRODUCER)
    second.declare(PRODUCER)
    first.jobs.put(False, b"job")
    waiting = [first.jobs.parked("put", True, b"next"), first.jobs.parked("join")]
    batch = first.jobs.parked("put_many", True, *joined([b"a", b"b"]), None, 1)
    others = second.jobs.parked("join")
    restart()
    with pytest.raises(AmbiguousName):
        first.declare(WORKER)
    for call in waiting:
        with pytest.raises(AmbiguousName):
            call.outcome()
    assert batch.outcome() == (0, "ambiguous_name")
    assert others.waits
    second.client.close()
    restart()
    for call in (lambda: first.jobs.put(False, b"job"), first.take, first.jobs.join, lambda: first.declare(PUTS)):
        with pytest.raises(AmbiguousName, match="is used by another program, second"):
            call()


def test_refused_program_loses_its_getters_and_the_other_becomes_the_owner(bench, first, second, restart):
    first.declare(WORKER)
    second.declare(WORKER)
    getter = first.jobs.parked("get", True)
    with pytest.raises(AmbiguousName):
        first.declare(PRODUCER)
    with pytest.raises(AmbiguousName):
        getter.outcome()
    restart()
    assert second.declare(PRODUCER) == ""
    second.jobs.put(False, b"job")
    assert second.take() == b"job"
    first.client.close()
    assert not bench.object("jobs").may_defer


def test_refused_program_can_finish_its_task(first, second):
    first.declare(WORKER)
    second.declare(PRODUCER)
    second.jobs.put(False, b"job")
    first.take()
    with pytest.raises(AmbiguousName):
        first.declare(PRODUCER)
    first.jobs.task_done()
    assert second.jobs.join() is True


def test_receiver_of_a_refused_programs_items_is_refused_at_its_first_put(first, second, restart):
    second.declare(WORKER)
    first.declare(PRODUCER)
    first.jobs.put(False, b"job")
    second.take()
    with pytest.raises(AmbiguousName):
        first.declare(WORKER)
    first.client.close()
    restart()
    with pytest.raises(AmbiguousName, match="may have given this program the jobs of another run"):
        second.declare(PUTS)


def test_items_of_a_refused_program_keep_a_later_one_from_owning_the_queue(bench, first, second, restart):
    second.declare(PUTS)
    first.declare(PRODUCER)
    first.jobs.put(False, b"job")
    with pytest.raises(AmbiguousName):
        first.declare(WORKER)
    second.client.close()
    restart()
    with pytest.raises(AmbiguousName, match="meanwhile"):
        Program(bench, "third").declare(OWNER)
    monitor = Program(bench, "monitor")
    assert monitor.jobs.clear() == 1
    assert Program(bench, "fourth").declare(OWNER) == ""


def test_servers_only_advise(bench, first, second):
    first.declare(OWNER | ON_SERVERS)
    assert "belongs to another program" in second.declare(OWNER | ON_SERVERS)
    assert second.jobs.put(False, b"job") is None
    assert "owner" not in bench.object("jobs").summary()


def test_summary_names_a_living_owner(bench, first, second):
    first.declare(OWNER)
    assert bench.object("jobs").summary()["owner"] == "first"
    first.client.close()
    assert "owner" not in bench.object("jobs").summary()
    assert second.declare(OWNER) == ""


@pytest.mark.no_twins
def test_records_are_counted_and_limited_on_servers(bench, first):
    footprints = [bench.object("jobs").footprint]
    for number in range(ADVISED_USERS_MAX + 1):
        Program(bench, f"worker-{number}").declare(WORKER | ON_SERVERS)
        footprints.append(bench.object("jobs").footprint)
    assert footprints[0] < footprints[-3] < footprints[-2] == footprints[-1]
    first.jobs.clear()
    assert bench.object("jobs").footprint == footprints[-1]


def test_refused_program_can_end_its_job_with_a_result_and_stops_waiting_for_others(bench):
    first, second = (Program(bench, name, retry_options=(None, None, None, 100.0)) for name in ("first", "second"))
    first.declare(WORKER)
    second.declare(PRODUCER)
    for job_id in b"a", b"b":
        put(second.jobs, b"job", job_id)
    take(first.jobs, block=1)
    waiting = first.jobs.parked("job_result", b"b", True, 1)
    with pytest.raises(AmbiguousName):
        first.declare(PRODUCER)
    with pytest.raises(AmbiguousName):
        waiting.outcome()
    assert (first.jobs.attempt(1), first.jobs.block_job(1)[0]) == (1, b"a")
    assert first.jobs.why_stopped(first.client.id, 1) is None
    first.jobs.finish_block(1, 0, b"result")
    assert second.jobs.job_status(b"a")[:2] == ("done", b"result")
