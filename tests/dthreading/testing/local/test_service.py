# SPDX-License-Identifier: Apache-2.0
"""The session of an in-process client: the order of its calls, and what happens when it ends."""

from dthreading._client.session.calls import ACQUIRE, READ
from dthreading.testing import local
from tests.call_helpers import target


def test_call_does_not_overtake_first_call_or_undo_of_another_client() -> None:
    with local.group() as group:
        lock = target()
        for _ in range(50):
            client = group.client("taker")
            call = client.begin(lock, "acquire", (True, 1), ACQUIRE)
            assert group.own.call(lock, "locked", (), READ).value
            client.leave(call)
            assert not group.own.call(lock, "locked", (), READ).value


def test_session_is_opened_by_first_call_and_again_after_loss() -> None:
    with local.group() as group:
        client, lock = group.client("worker"), target()
        assert client.session == 0
        first = client.call(lock, "locked", (), READ).session
        group.lose(client)
        assert client.session == 0
        second = client.call(lock, "locked", (), READ).session
        assert 0 < first < second == client.session
        assert (client.has_had(first), client.holds_are_valid(first)) == (True, False)
