# SPDX-License-Identifier: Apache-2.0
"""A process that has only unpickled a temporary object leaves its run when it drops the proxy."""

import asyncio
import gc
import pickle
from collections import deque

import pytest

import dthreading
import dthreading.asyncio
from dthreading._client.handles import lifetimes
from dthreading.queue import Queue
from dthreading.testing import local
from dthreading.wire.codec import encode
from dthreading.wire.messages import leaving_note


@pytest.fixture
def group(monkeypatch):
    monkeypatch.setattr(lifetimes, "_lingering", deque())
    with local.group() as group:
        yield group
        assert not group.faults


def pickle_of_gone_caller(group, make=lambda: Queue(name="reply", temporary=True)):
    caller = group.client("caller")
    with caller:
        data = pickle.dumps(make())
    group.lose(caller)
    return data


def reply_in(group):
    gc.collect()
    dthreading.Event(name="other").is_set()  # a call sends the pending detachments
    group.catch_up()
    return next((obj for obj in group.machine.registry.objects.values() if obj.name == "reply"), None)


@pytest.mark.parametrize(
    ("make", "answer"),
    [
        (lambda: Queue(name="reply", temporary=True), lambda reply: reply.put(1)),
        (lambda: dthreading.List(name=dthreading.TemporaryName("reply")), lambda reply: reply.append(1)),
        (lambda: dthreading.asyncio.Queue(name="reply", temporary=True), lambda reply: asyncio.run(reply.put(1))),
    ],
)
def test_late_answer_ends_with_the_last_proxy(group, make, answer):
    data = pickle_of_gone_caller(group, make)
    first, second = pickle.loads(data), pickle.loads(data)
    answer(first)
    answer(second)
    del first
    assert reply_in(group) is not None
    del second
    assert reply_in(group) is None
    assert not any(key.endswith("reply") for key in group.machine.registry.owners)


def test_answer_stays_for_a_caller_that_runs(group):
    caller = group.client("caller")
    with caller:
        data = pickle.dumps(Queue(name="reply", temporary=True))
    pickle.loads(data).put(1)
    assert reply_in(group).run not in group.machine.sessions[group.own.session].owners
    with caller:
        assert Queue(name="reply", temporary=True).get_nowait() == 1


def test_answer_stays_for_a_caller_without_a_session(group):
    caller = group.client("caller")
    with caller:
        reply = Queue(name="reply", temporary=True)
        reply.put(0)
        data = pickle.dumps(reply)
    group.lose(caller)
    pickle.loads(data).put(1)
    assert reply_in(group) is not None
    with caller:
        assert reply.qsize() == 2


@pytest.mark.parametrize("opens_first", [True, False])
def test_process_that_has_also_opened_the_object_stays_in_its_run(group, opens_first):
    borrowed = pickle.loads(pickle_of_gone_caller(group))
    for reply in [Queue(name="reply", temporary=True), borrowed][:: 1 if opens_first else -1]:
        reply.put(1)
    del reply, borrowed
    assert reply_in(group) is not None


def test_object_that_is_passed_on_lingers(group, monkeypatch):
    reply = pickle.loads(pickle_of_gone_caller(group))
    reply.put(1)
    pickle.dumps(reply)
    del reply
    assert reply_in(group) is not None
    monkeypatch.setattr(lifetimes, "LINGER_S", 0)
    assert reply_in(group) is None


def test_late_copy_of_the_note_is_ignored(group):
    Queue(name="reply", temporary=True).put(1)
    reply = reply_in(group)
    group.submit(encode(leaving_note(group.own.session, reply.namespace, "reply", last_handle=0)))
    assert reply_in(group) is reply
