# SPDX-License-Identifier: Apache-2.0
"""The deploys of docs/deploying.md, with old and new programs as real processes.

The rules for limits and retries are tested in `tests/replicas/objects/`, and new folders in `tests/system/naming/`.
"""

import pytest

pytestmark = pytest.mark.deep


def test_maxsize_of_zero_lifts_only_its_own_programs_limit(start):
    old = start("""
        jobs = queue.Queue(1, name="jobs")
        jobs.put(0)
        say("full")
        told()
        try:
            jobs.put_nowait(0)
        except queue.Full:
            say("still full")
    """)
    old.hears("full")
    new = start("jobs = queue.Queue(0, name='jobs'); jobs.put_nowait(1); say('put'); told()")
    new.hears("put")
    start("queue.Queue(name='jobs').put_nowait(2)").ends()
    old.tell()
    old.ends(says=("still full",))


def test_resize_before_a_deploy_outlasts_its_rollback(start):
    program = "slots = threading.Semaphore({}, name='slots'); say(sum(slots.acquire(False) for _ in range(9)))"
    start("threading.Semaphore(2, name='slots').resize(5)").ends()
    start(program.format(5)).ends(says=("5",))
    start(program.format(2)).ends(says=("5",), complains="overrides")


def test_old_instance_gets_only_the_plain_defaults_of_new_fields(start):
    source = """
from dataclasses import dataclass, field
from typing import NamedTuple

@dataclass
class Plain:
    number: int
    {plain}

@dataclass
class Factory:
    number: int
    {factory}

@dataclass(slots=True)
class Slots:
    number: int
    {plain}

class Row(NamedTuple):
    number: int
    {plain}

jobs = queue.Queue(name="jobs")
"""
    old = source.format(plain="", factory="")
    new = source.format(plain="note: str = 'default'", factory="note: str = field(default_factory=str)")
    start(old + "jobs.put_many([Plain(1), Row(1), Factory(1), Slots(1)])").ends()
    reader = start(new + "with jobs.tasks(4) as batch: say(*[getattr(job, 'note', 'missing') for job in batch])")
    reader.ends(says=("default default missing missing",))


def test_item_that_an_old_worker_cannot_read_fails_and_can_be_retried(start):
    jobs = "jobs = queue.Queue(name='jobs', max_deliveries=1)\n"
    new = f"class Refund: pass\n{jobs}"
    work = "with jobs.task() as job: say(type(job).__name__)"
    start(new + "jobs.put(Refund())").ends()
    start(jobs + work).ends(1, complains="ItemUnreadable")
    start(f"{new}jobs.join()\nsay(jobs.retry_failed())\n{work}").ends(says=("1", "Refund"))


def test_lock_is_exclusive_through_both_deploys_of_a_new_name(start):
    locks = "old, new = threading.Lock(name='old'), threading.Lock(name='new')\n"
    first = start(locks + "with old, new: say('held'); told()")
    first.hears("held")
    start(locks + "say(old.acquire(False), new.acquire(False))").ends(says=("False False",))
    first.tell()
    first.ends()


@pytest.mark.parametrize("new", ["queue.Queue(name='new')", "threading.Group(namespace=other).Queue(name='old')"])
def test_queue_is_drained_into_a_new_name_or_namespace(start, new):
    start("""
        old = queue.Queue(name="old")
        old.put_many(["bad", "waiting"])
        old.put("first", id=7, lane="ann")
    """).ends()
    start(f"""
        other = os.environ["DTHREADING_NAMESPACE"] + " 2"
        old, new = queue.Queue(name="old"), {new}
        new.put("new")
        while old.unfinished_tasks or new.unfinished_tasks:
            with queue.task_from(old, new) as (source, job):
                if job == "bad":
                    raise queue.Fail("unusable")
                if job == "first":
                    assert new.put("same id and lane", id=7, lane="ann")
                say(job)
        say(old.failed.qsize())
    """).ends(says=("waiting", "first", "new", "same id and lane", "1"))
    start("threading.delete('old'); say(queue.Queue(name='old').failed.qsize())").ends(says=("0",))
