# SPDX-License-Identifier: Apache-2.0
"""How long a process stays attached to an object after its last proxy is gone."""

from collections import deque

import pytest

from dthreading._client.proxies import lifetimes
from dthreading._client.proxies.lifetimes import LINGER_S, Pin, travelling
from dthreading._client.session.calls import READ, Target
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
    travelling.add(pin.target)
    del pin
    for now, expected in ((LINGER_S - 1, True), (LINGER_S, False)):
        attach(f"dropped at {now}")
        assert exists("sent") is expected


def test_concurrent_drops_do_not_end_lingering_early(attach, exists, monkeypatch):
    now, dropped_meanwhile = 0.0, []
    monkeypatch.setattr(lifetimes, "monotonic", lambda: dropped_meanwhile.clear() or now)
    for name in "old", "recent":
        pin = attach(name)
        travelling.add(pin.target)
        del pin
        now += LINGER_S / 2
    dropped_meanwhile.append(attach("inner"))
    attach("outer")
    assert (exists("old"), exists("recent")) == (False, True)
