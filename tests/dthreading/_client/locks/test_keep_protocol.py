# SPDX-License-Identifier: Apache-2.0
"""When the group is asked to let this process keep a lock, and when the lock goes back. The clock is the test's."""

from types import SimpleNamespace

import pytest

from dthreading._client.locks import kept as locks_kept
from dthreading._client.locks.kept import IDLE_S, KeptPrimitive
from dthreading._client.settings.config import Settings
from dthreading._client.transport.client import Client
from dthreading.wire.messages import Call, Reply, Status, Withdraw
from tests.dthreading._client.session.harness import opened, target

FENCE = 42


class Keeper(KeptPrimitive):
    """A kept lock that no thread holds, in a session whose replica is played by the test."""

    is_open = is_endangering = False
    ended_idle = None

    def __init__(self, address):
        self.script = script = opened()
        client = Client(Settings(servers=(address,)), threaded=False)
        client._clock, client._service.session = lambda: script.now, script.session
        super().__init__(client, script.session, record=None, pin=SimpleNamespace(target=target()))

    def _begin(self, now):
        return True

    def _endangers_other_holds(self, now):
        return self.is_endangering

    def _open(self):
        self.is_open = True

    def close(self):
        self.is_closed = True
        self._give_back(0)

    def _end(self, *, idle):
        self.ended_idle = idle

    def advance(self, seconds=0.0):
        self.script.now += seconds
        return self.step(self.script.now)

    def answer(self, value):
        self.script.receive(Reply(0, 1, Status.OK, value))
        self.release()

    def sent_operations(self):
        return [message.operation for message in self.script.sent() if isinstance(message, Call)]


@pytest.fixture
def keeper(nobody):
    return Keeper(nobody)


@pytest.fixture
def kept(keeper):
    keeper.advance()
    keeper.answer(FENCE)
    assert keeper.sent_operations() == ["keep"]
    return keeper


def test_granted_lock_is_kept_until_it_is_idle(kept):
    assert (kept.is_open, kept.fence) == (True, FENCE)
    idle_at = kept.script.now + IDLE_S
    assert kept.advance(IDLE_S / 2) == idle_at
    assert kept.sent_operations() == []
    assert kept.advance(IDLE_S / 2) is None
    assert (kept.sent_operations(), kept.ended_idle) == (["give_back"], True)


@pytest.mark.parametrize(
    "happen",
    [
        lambda kept: kept._service.dialer.recalled.add(kept._token),
        lambda kept: setattr(kept, "is_endangering", True),
        Keeper.close,
    ],
    ids=["recall", "other hold", "close"],
)
def test_lock_goes_back_early_and_once(kept, happen):
    happen(kept)
    assert kept.advance() is None
    assert (kept.sent_operations(), kept.ended_idle) == (["give_back"], False)
    assert not kept._service.closers


def test_lock_goes_back_after_connection_loss(kept):
    """A recall may have been lost with the connection."""
    kept.script.session.disconnected()
    assert kept.advance() is None
    assert [message.operation for message in kept.script.reconnect() if isinstance(message, Call)] == ["give_back"]


def test_refused_request_gives_nothing_back(keeper):
    keeper.advance()
    keeper.answer(False)
    assert keeper.advance() is None
    assert (keeper.is_open, keeper.sent_operations()) == (False, ["keep"])


def test_unanswered_request_is_undone(keeper):
    keeper.advance()
    assert keeper.advance(IDLE_S) is None
    last = keeper.script.sent()[-1]
    assert (type(last), last.undo, keeper.ended_idle) == (Withdraw, True, False)


def test_nothing_is_requested_above_limit_of_kept_locks(keeper, monkeypatch):
    monkeypatch.setattr(locks_kept, "KEPT_LOCKS", -1)
    assert keeper.advance() is None
    assert keeper.sent_operations() == []


def test_request_uses_oldest_attachment_of_the_name(keeper):
    oldest = target()
    keeper.script.call(oldest)
    keeper.advance()
    assert keeper.script.sent()[-1].handle == keeper.script.session.attachment_ids[oldest]
