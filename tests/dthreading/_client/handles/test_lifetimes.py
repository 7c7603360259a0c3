# SPDX-License-Identifier: Apache-2.0
"""How long a process stays attached to an object after its last proxy is gone."""

import asyncio
import gc
from collections import deque

import pytest

import dthreading.asyncio
from dthreading._client.handles import lifetimes
from dthreading._client.handles.lifetimes import LINGER_S, Pin, in_transit
from dthreading._client.holds.records import all_records
from dthreading._client.session.calls import READ, Target
from dthreading._client.transport import runtime
from dthreading.errors import NotAllowed
from dthreading.queue import Queue
from dthreading.wire.messages import Lifetime


@pytest.fixture
def attach(group, monkeypatch):
    """Creates a private event in the group, and returns its pin."""
    monkeypatch.setattr(lifetimes, "_lingering", deque())

    def attach(name):
        target = Target("test", name, "Event", (), Lifetime.PRIVATE)
        group.own.call(target, "is_set", (), READ)
        return Pin(target)

    return attach


@pytest.fixture
def exists(group, lock):
    def exists(name):
        lock.locked()  # a call sends the pending detachments
        return group.machine.find("test", name) is not None

    return exists


def test_private_object_ends_with_its_pin(attach, exists):
    pin = attach("event")
    assert exists("event")
    del pin
    assert not exists("event")


def test_object_sent_to_another_process_lingers(attach, exists, monkeypatch):
    now = 0.0
    monkeypatch.setattr(lifetimes, "monotonic", lambda: now)
    pin = attach("sent")
    in_transit.add(pin.target)
    del pin
    for now, expected in ((LINGER_S - 1, True), (LINGER_S, False)):
        assert exists("sent") is expected


def test_concurrent_drops_do_not_end_lingering_early(attach, exists, monkeypatch):
    now, dropped_meanwhile = 0.0, []
    monkeypatch.setattr(lifetimes, "monotonic", lambda: dropped_meanwhile.clear() or now)
    for name in "old", "recent":
        pin = attach(name)
        in_transit.add(pin.target)
        del pin
        now += LINGER_S / 2
    dropped_meanwhile.append(attach("inner"))
    attach("outer")
    assert (exists("old"), exists("recent")) == (False, True)


def records_of(name):
    gc.collect()
    return [record for record in all_records() if repr(name) in record.label]


def take_in_thread(name):
    Queue(name=name).get()


def take_in_coroutine(name):
    asyncio.run(dthreading.asyncio.Queue(name=name).get())


@pytest.mark.parametrize("take", [take_in_thread, take_in_coroutine])
@pytest.mark.parametrize("name", ["replies", "replies.failed"])
def test_records_of_deleted_queue_end_with_its_last_proxy(group, take, name):
    Queue(name=name).put("answer")
    take(name)
    assert records_of(name)
    dthreading.delete("replies")
    assert not records_of(name)


def test_queue_that_reuses_a_deleted_name_keeps_its_records(group):
    kept = Queue(name="replies")
    for _ in range(2):
        dthreading.delete("replies")
        kept = Queue(name="replies")
        kept.put("answer")
        kept.get()
    del kept
    assert records_of("replies")
    Queue(name="replies").task_done()
    assert Queue(name="replies").unfinished_tasks == 0


def test_get_from_a_new_queue_before_delete_returns_stays_on_record(group, monkeypatch):
    delete = runtime.client().delete

    def delete_before_another_thread_gets(_, *arguments):
        existed = delete(*arguments)
        Queue(name="replies").put("answer")
        take_in_thread("replies")
        return existed

    monkeypatch.setattr(type(runtime.client()), "delete", delete_before_another_thread_gets, raising=False)
    dthreading.delete("replies")
    assert records_of("replies")


def test_failed_delete_keeps_the_records(group, monkeypatch):
    Queue(name="replies").put("answer")
    take_in_thread("replies")

    def refuse(*_):
        raise NotAllowed("only operators delete")

    monkeypatch.setattr(type(runtime.client()), "delete", refuse, raising=False)
    with pytest.raises(NotAllowed):
        dthreading.delete("replies")
    assert records_of("replies")


@pytest.mark.parametrize(
    ("make", "argument"),
    [
        (lambda: 42, '"NAME"'),
        (lambda: b"jobs", '"NAME"'),
        (lambda: dthreading.Lock(private=True), '"NAME"'),
        (lambda: Queue(name="jobs"), "'jobs'"),
        (lambda: dthreading.Namespace(name="jobs"), "'jobs'"),
        (lambda: dthreading.asyncio.Queue(name="jobs"), "'jobs'"),
        (lambda: dthreading.Group(namespace="trial").Queue(name="jobs"), "group.name('jobs')"),
    ],
)
def test_delete_of_anything_but_a_name_says_what_to_write(group, make, argument):
    given = make()
    with pytest.raises(TypeError) as raised:
        dthreading.delete(given)
    assert str(raised.value) == f"name must be a str, not {type(given).__name__}: write delete({argument})"


def test_delete_refuses_a_namespace_of_another_type(group):
    with pytest.raises(TypeError, match="namespace must be a str, not int"):
        dthreading.delete("jobs", namespace=7)
