# SPDX-License-Identifier: Apache-2.0
"""The records that all proxies of an object share in one process."""

import weakref
from collections import deque

import pytest

import dthreading
from dthreading import queue
from dthreading._client.holds import records
from dthreading._client.holds.lock_holds import LockHolds
from dthreading._client.holds.records import USES, is_own, record_of
from dthreading._client.holds.thread_grants import ThreadGrants
from dthreading._client.session.calls import READ, Target
from dthreading.testing import local
from dthreading.wire.messages import Lifetime


@pytest.fixture(autouse=True)
def _no_records(monkeypatch):
    monkeypatch.setattr(records, "_known", weakref.WeakValueDictionary())
    monkeypatch.setattr(records, "recent_records", deque())


def target(namespace="test", lifetime=Lifetime.NAMED):
    return Target(namespace, "orders", "Lock", (), lifetime)


def test_record_is_shared_by_kind_namespace_and_name():
    record = record_of(LockHolds, target())
    assert (record.label, record.excludes) == ("Lock 'orders'", True)
    assert record_of(LockHolds, target()) is record
    assert record_of(LockHolds, target("other")) is not record
    assert record_of(ThreadGrants, target()) is not record


def test_item_of_a_queue_with_the_name_of_a_former_semaphore_fences_nothing(group):
    with (permits := dthreading.Semaphore(name="jobs")):
        pass
    dthreading.delete(permits.name)
    jobs = queue.Queue(name="jobs")
    jobs.put_many([1, 2])
    assert jobs.get() == 1
    group.lose(group.own)
    assert jobs.get() == 2


def use_as_counter(name):
    with dthreading.Semaphore(name=name):
        pass
    with dthreading.Semaphore(name=name, owned=False):
        pass
    dthreading.Event(name="used").set()  # a change makes the thread forget its ended holds


def check_that_permit_fences(group, name):
    dthreading.Semaphore(name=name).acquire()
    group.lose(group.own)
    with pytest.raises(dthreading.LockLost):
        dthreading.Event(name="done").set()


def test_semaphore_with_the_name_of_a_deleted_counter_fences(group):
    use_as_counter("slots")
    dthreading.delete("slots")
    check_that_permit_fences(group, "slots")


def test_semaphore_with_the_name_of_a_counter_in_a_former_group_fences():
    with local.group():
        use_as_counter("slots")
    with local.group() as group:
        check_that_permit_fences(group, "slots")


def test_unused_record_ends_with_last_reference():
    record = record_of(LockHolds, target())
    assert record in records.all_records()
    reference = weakref.ref(record)
    del record
    assert reference() is None


@pytest.mark.parametrize(("lifetime", "survives"), [(Lifetime.NAMED, True), (Lifetime.PRIVATE, False)])
def test_recently_used_record_survives_only_for_named_object(lifetime, survives):
    reference = weakref.ref(record := record_of(LockHolds, target(lifetime=lifetime)))
    record.count_use()
    del record
    assert (reference() is not None) is survives


def test_count_use_reports_when_keeping_is_worthwhile():
    record = record_of(LockHolds, target())
    record.uses.restart()
    assert [record.count_use() for _ in range(USES)] == [False] * (USES - 1) + [True]


def test_is_own_includes_lost_sessions_but_not_those_of_other_processes(group, other):
    own, foreign = (client.call(target(), "locked", (), READ).session for client in (group.own, other))
    group.lose(group.own)
    assert (is_own(own), is_own(foreign)) == (True, False)
