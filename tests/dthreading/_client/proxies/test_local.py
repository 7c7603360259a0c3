# SPDX-License-Identifier: Apache-2.0
"""Sharing a private object. The tests in `../local` cover moves under concurrent use, for each kind."""

import threading
import weakref

import pytest

import dthreading
import dthreading.queue
from dthreading._client.naming.names import Name
from dthreading._client.proxies import local
from dthreading._client.proxies.local import Local, share
from dthreading.wire.messages import Lifetime

pytestmark = pytest.mark.usefixtures("_quiet_names", "late_group")


def is_listed(proxy):
    return weakref.ref(proxy) in local.local_objects


def test_share_keeps_name_and_state_and_restores_public_class():
    event = dthreading.Event()
    event.set()
    name = event.name
    assert (isinstance(event, Local), is_listed(event)) == (True, True)
    share(event)
    assert (type(event), is_listed(event)) == (dthreading.Event, False)
    assert (event.name, event.is_set()) == (name, True)


def test_share_gives_new_name_only_to_local_object():
    event = dthreading.Event()
    for name in ("first", "second"):
        share(event, Name(name, Lifetime.NAMED))
    assert event.name == "first"


def test_failed_share_leaves_object_local_and_can_be_repeated():
    jobs = dthreading.queue.Queue()
    jobs.put(threading.Lock())
    with pytest.raises(TypeError):
        share(jobs)
    assert (isinstance(jobs, Local), is_listed(jobs)) == (True, True)
    jobs.get()
    share(jobs)
    assert not isinstance(jobs, Local)


def test_dropped_object_leaves_list_of_local_objects():
    reference = weakref.ref(event := dthreading.Event())
    (listed,) = (one for one in list(local.local_objects) if one == reference)
    del event
    assert listed not in local.local_objects


def test_share_timeout_allows_for_start_of_embedded_group(configure):
    configure(lease=7.0)
    assert local.share_timeout_s() == 7.0
    configure(servers=("replica:1",), lease=7.0)
    assert 0 < local.share_timeout_s() < 1
