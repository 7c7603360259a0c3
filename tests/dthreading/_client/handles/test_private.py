# SPDX-License-Identifier: Apache-2.0
"""Sharing a private object. The tests in `../local` cover moves under concurrent use, for each kind."""

import threading
import weakref

import pytest

import dthreading
import dthreading.queue
from dthreading._client.handles import private as handles_private
from dthreading._client.naming.names import Name
from dthreading.wire.messages import Lifetime
from tests.internals import implementation_of, is_local, share_now

pytestmark = pytest.mark.usefixtures("_quiet_names", "late_group")


def is_listed(handle):
    return weakref.ref(implementation_of(handle)) in handles_private.local_objects


def test_share_keeps_name_and_state():
    event = dthreading.Event()
    event.set()
    name = event.name
    assert (is_local(event), is_listed(event)) == (True, True)
    share_now(event)
    assert (type(event), is_listed(event)) == (dthreading.Event, False)
    assert (event.name, event.is_set()) == (name, True)


def test_share_gives_new_name_only_to_local_object():
    event = dthreading.Event()
    impl = implementation_of(event)
    for name in ("first", "second"):
        impl.share(named=Name(name, Lifetime.NAMED))
    assert event.name == "first"


def test_failed_share_leaves_object_local_and_can_be_repeated():
    jobs = dthreading.queue.Queue()
    jobs.put(threading.Lock())
    with pytest.raises(TypeError):
        share_now(jobs)
    assert (is_local(jobs), is_listed(jobs)) == (True, True)
    jobs.get()
    share_now(jobs)
    assert not is_local(jobs)


def test_dropped_object_leaves_list_of_local_objects():
    reference = weakref.ref(implementation_of(event := dthreading.Event()))
    (listed,) = (one for one in list(handles_private.local_objects) if one == reference)
    del event
    assert listed not in handles_private.local_objects


def test_share_timeout_allows_for_start_of_embedded_group(configure):
    configure(lease=7.0)
    assert handles_private.share_timeout_s() == 7.0
    configure(servers=("replica:1",), lease=7.0)
    assert 0 < handles_private.share_timeout_s() < 1
