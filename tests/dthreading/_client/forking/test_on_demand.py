# SPDX-License-Identifier: Apache-2.0
"""How a parent answers a child that asks for a private queue. Real forks are in tests/system/processes."""

import sys
import threading

import pytest

from dthreading import queue
from dthreading._client.forking import lending
from dthreading._client.forking.parent_socket import KEY_BYTES
from dthreading._client.handles.lifetimes import in_transit
from tests.internals import implementation_of, is_local, target_of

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
    lender.offer(implementation_of(made))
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
    assert is_local(jobs)
    answer = ask(lender.offers[implementation_of(jobs)])
    assert not is_local(jobs)
    assert (answer.name, jobs.get()) == (jobs.name, "first")
    assert target_of(jobs) in in_transit


def test_request_with_wrong_key_gets_nothing(lender, jobs, ask):
    assert ask(lender.offers[implementation_of(jobs)]._replace(key=bytes(KEY_BYTES))) is None
    assert is_local(jobs)


def test_request_for_queue_with_unpicklable_item_gets_the_error(lender, jobs, ask):
    jobs.put(item := threading.Lock())
    answer = ask(lender.offers[implementation_of(jobs)])
    assert "cannot be put" in answer.error
    assert not answer.is_unreachable
    assert jobs.get() is item


def test_request_after_parent_has_ended_gets_nothing(lender, jobs):
    lender.close()
    assert lender.offers[implementation_of(jobs)].ask() is None


@pytest.mark.parametrize("make", [queue.Queue, queue.SimpleQueue])
def test_childs_copy_of_unshared_queue_raises_instead_of_seeming_empty(make):
    jobs = make()
    implementation_of(jobs).inherited("no group")
    with pytest.raises(TypeError, match="could not be shared with the parent process: no group"):
        jobs.get_nowait()
