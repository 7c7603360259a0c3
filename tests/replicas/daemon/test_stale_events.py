# SPDX-License-Identifier: Apache-2.0
"""Which sessions are warned of an unnamed Event that an exited process has set."""

import os

import pytest

from dthreading._system import nonces
from dthreading.wire.messages import Attach, Lifetime, Open
from replicas.machine.reports.warnings import stale_event_warning as warning_for
from tests.replicas.machine.harness import Bench, Client

BEGAN = 2**24 - 10
"""The setter's start time, just before the count in nonces wraps around."""


def process(bench, began, host=b"here"):
    nonce = nonces.make_nonce(nonces.marked(os.urandom(nonces.FIXED_BYTES), began, 8), host, 7)
    ((session, _),) = bench.do(Open(nonce, 10_000, "n", "")).opened
    return Client(bench, session, nonce)


def warning(client):
    return warning_for(client.bench.machine, Attach(client.id, 1, "n", "stop", "Event", (), Lifetime.AUTOMATIC, True))


def setter(bench, lifetime=Lifetime.AUTOMATIC):
    client = process(bench, BEGAN)
    client.attach("Event", "stop", lifetime=lifetime).set()
    return client


def test_new_process_is_warned_from_the_setters_exit_until_the_event_is_cleared():
    bench = Bench()
    first, new = setter(bench), process(bench, BEGAN + 100)
    assert warning(new) is None
    first.close()
    assert "Event(private=True)" in warning(new)
    new.attach("Event", "stop", lifetime=Lifetime.AUTOMATIC).clear()
    assert warning(new) is None


@pytest.mark.parametrize("later", [-6000, 0, 1])
def test_parent_and_sibling_are_not_warned_but_another_host_is(later):
    bench = Bench()
    setter(bench).close()
    assert warning(process(bench, BEGAN + later)) is None
    assert warning(process(bench, BEGAN + later, b"elsewhere"))


def test_named_event_causes_no_warning():
    bench = Bench()
    setter(bench, Lifetime.NAMED).close()
    assert warning(process(bench, BEGAN + 100)) is None
