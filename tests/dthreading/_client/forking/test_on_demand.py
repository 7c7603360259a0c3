# SPDX-License-Identifier: Apache-2.0
"""How a parent answers a child that asks for a private queue. Real forks are in tests/system/processes."""

import sys
import threading

import pytest

from dthreading import queue
from dthreading._client.forking import lending
from dthreading._client.forking.parent_socket import KEY_BYTES
from dthreading._client.handles.lifetimes import in_transit

pytestmark = [
    pytest.mark.usefixtures("_quiet_names", "late_group"),
    pytest.mark.skipif(sys.platform == "win32", reason="needs Unix sockets"),
]


@pytest.fixture
def lender():
    made = lending._Lender()
    yield made
    made.close()


@pytest.fixture
def jobs(lender):
    """A private queue that is offered to children."""
    made = queue.Queue()
    lender.offer(made._dthreading_impl)
    return made


@pytest.fixture
def ask(lender, background):
    def ask(offer):
        child = background(offer.ask)
        lender.socket.serve()  # the connection
        lender.socket.serve()  # its key
        return child.result()

    return ask


def test_request_moves_queue_and_returns_its_name(lender, jobs, ask):
    jobs.put("first")
    assert jobs._dthreading_impl.is_local
    answer = ask(lender.offers[jobs._dthreading_impl])
    assert not jobs._dthreading_impl.is_local
    assert (answer.name, jobs.get()) == (jobs.name, "first")
    assert jobs._dthreading_impl.target in in_transit


def test_request_with_wrong_key_gets_nothing(lender, jobs, ask):
    assert ask(lender.offers[jobs._dthreading_impl]._replace(key=bytes(KEY_BYTES))) is None
    assert jobs._dthreading_impl.is_local


def test_request_for_queue_with_unpicklable_item_gets_the_error(lender, jobs, ask):
    jobs.put(item := threading.Lock())
    answer = ask(lender.offers[jobs._dthreading_impl])
    assert "cannot be put" in answer.error
    assert not answer.is_unreachable
    assert jobs.get() is item


def test_request_after_parent_has_ended_gets_nothing(lender, jobs):
    lender.close()
    assert lender.offers[jobs._dthreading_impl].ask() is None


@pytest.mark.parametrize("make", [queue.Queue, queue.SimpleQueue])
def test_childs_copy_of_unshared_queue_raises_instead_of_seeming_empty(make):
    jobs = make()
    jobs._dthreading_impl.inherited("no group")
    with pytest.raises(TypeError, match="could not be shared with the parent process: no group"):
        jobs.get_nowait()
