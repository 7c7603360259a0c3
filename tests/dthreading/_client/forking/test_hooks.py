# SPDX-License-Identifier: Apache-2.0
"""The hook that prepares private objects for a fork. Real forks are in tests/system/processes."""

import threading
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

import dthreading
import dthreading.queue
from dthreading._client.forking import hooks, lending
from dthreading._client.handles.lifetimes import in_transit
from tests.dthreading._client.log_messages import logged_by
from tests.internals import implementation_of, is_local, target_of

pytestmark = pytest.mark.usefixtures("_quiet_names", "_no_other_local_objects")


def test_fork_creates_unused_private_container_in_group(late_group, monkeypatch):
    """Otherwise the child would create it, and it would end with the child."""
    results = dthreading.List(private=True)
    impl = implementation_of(results)
    of_this_test = {key: proxy for key, proxy in list(hooks.private_proxies.items()) if proxy() is impl}
    monkeypatch.setattr(hooks, "private_proxies", of_this_test)
    hooks._before_fork()
    target = target_of(results)
    assert late_group.machine.find(target.namespace, target.name) is not None
    assert target in in_transit


def test_object_that_cannot_be_shared_stays_local_with_a_warning(late_group, monkeypatch, caplog):
    monkeypatch.setattr(lending, "retain_for_child", lambda *_: False)
    monkeypatch.setattr(hooks, "_unshared", {})
    jobs, event, item = dthreading.queue.Queue(), dthreading.Event(), threading.Lock()
    jobs.put(item)
    hooks._before_fork()
    assert [is_local(one) for one in (jobs, event)] == [True, False]
    assert jobs.get() is item
    assert logged_by(hooks, caplog)[0].startswith("WARNING: 1 private objects could not be shared before a fork")


def test_fork_shares_all_objects_except_free_locks(late_group, monkeypatch):
    """Their state moves with them. A free lock is created by its first user. Here no queue can be lent."""
    monkeypatch.setattr(lending, "retain_for_child", lambda *_: False)
    free, held, line, permits = dthreading.Lock(), dthreading.Lock(), dthreading.queue.Queue(), dthreading.Semaphore(2)
    held.acquire()
    line.put("first")
    permits.acquire()
    hooks._before_fork()
    assert is_local(free)
    assert not any(map(is_local, (held, line, permits)))
    assert held.locked()
    assert line.qsize() == permits._value == 1
    with free:
        assert not is_local(free)


@pytest.mark.parametrize(
    ("is_elsewhere", "keeper", "keeper_in_child"), [(True, "", "parent"), (True, "other", "other"), (False, "", "")]
)
def test_queue_that_a_child_inherits_is_kept_by_its_parent(monkeypatch, is_elsewhere, keeper, keeper_in_child):
    """If the child moved it and then owned it, its exit would take the queue from its siblings."""
    named = implementation_of(dthreading.queue.Queue()).full_name()._replace(keeper=keeper)
    lent = Mock(named=named, full_name=lambda: named, is_elsewhere=lambda: is_elsewhere)
    monkeypatch.setattr(hooks, "_lent_queues", lambda: [lent])
    monkeypatch.setattr(hooks, "_private_proxies", list)
    monkeypatch.setattr(hooks, "handles_private", Mock(local_objects=()))
    monkeypatch.setattr(hooks, "lending", Mock())
    monkeypatch.setattr(hooks, "identity", SimpleNamespace(parent=lambda: "parent"))
    hooks._after_fork_in_child()
    assert lent.named.keeper == keeper_in_child
