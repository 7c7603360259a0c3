# SPDX-License-Identifier: Apache-2.0
"""What a program finds in its unnamed and private objects after a lost session."""

import pickle

import pytest

import dthreading
import dthreading.asyncio
import dthreading.queue
from dthreading._client.handles.proxy_handle import with_name
from dthreading._client.naming.names import Name
from dthreading.errors import GroupUnreachable, ObjectGone, WrongGroup
from dthreading.objects import ready
from dthreading.wire.messages import Lifetime
from replicas.machine import lifetimes, log_commands

pytestmark = pytest.mark.usefixtures("_quiet_names")


def unnamed_dict():
    return with_name(dthreading.Dict, Name("crawl.pages", Lifetime.AUTOMATIC, attribute="pages"))


def lose_session(group):
    group.lose(group.own)
    for key in list(group.machine.registry.owners.idle):
        group.submit(log_commands.codec.encode(lifetimes.ending(group.machine, key)), wait=True)


def test_managers_objects_outlast_the_session_and_end_with_the_process(group):
    manager = dthreading.Manager()
    results, empty = manager.dict(a=1), manager.list()
    assert (results.copy(), len(empty)) == ({"a": 1}, 0)
    lose_session(group)
    assert (results.copy(), len(empty)) == ({"a": 1}, 0)
    group.own.close()
    assert not group.machine.registry.objects


def test_reset_is_raised_once_and_repr_does_not_hide_it(group):
    pages = unnamed_dict()
    pages["a"] = 1
    lose_session(group)
    with group.client("a new run"):
        unnamed_dict()["b"] = 2
    assert "unknown" in repr(pages)
    with pytest.raises(ObjectGone, match=r"'crawl\.pages' was lost .* a new run"):
        pages["c"] = 3
    assert pages.copy() == {"b": 2}
    group.lose(group.own)
    assert pages.copy() == {"b": 2}


@pytest.mark.parametrize(
    ("make", "use"),
    [
        (lambda: dthreading.Manager().list([1]), len),
        (lambda: dthreading.Value("i", 1), lambda number: number.value),
        (dthreading.Event, dthreading.Event.is_set),
        (dthreading.queue.Queue, dthreading.queue.Queue.qsize),
        (dthreading.asyncio.Event, lambda event: event.is_set()),
        (ready.Counter, lambda counter: counter.add()),
    ],
    ids=["List", "Value", "Event", "Queue", "asyncio.Event", "Counter"],
)
def test_ended_object_raises_when_it_is_used_and_not_when_it_is_unpickled(group, make, use):
    """A pool whose thread fails to unpickle a result never returns."""
    with group.client("a worker") as worker:
        result = pickle.dumps(make())
    worker.close()
    received = pickle.loads(result)
    for proxy in received, received, pickle.loads(pickle.dumps(received)):
        with pytest.raises(ObjectGone, match="has ended"):
            use(proxy)


@pytest.mark.parametrize("is_same_group", [True, False])
def test_pickle_is_checked_at_first_use_if_the_group_was_unreachable(group, monkeypatch, is_same_group):
    def unreachable(_):
        raise GroupUnreachable("down")

    permits = dthreading.Semaphore(2, name="permits")
    permits.acquire()
    pickled = pickle.dumps(permits)
    with monkeypatch.context() as patch:
        patch.setattr(type(group.own), "cluster", property(unreachable), raising=False)
        received = pickle.loads(pickled)
    if is_same_group:
        assert [received.acquire(blocking=False) for _ in range(2)] == [True, False]
    else:
        monkeypatch.setattr(group.own, "cluster", "another")
        for _ in range(2):
            with pytest.raises(WrongGroup):
                received.acquire()
