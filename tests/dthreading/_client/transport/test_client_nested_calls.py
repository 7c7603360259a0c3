# SPDX-License-Identifier: Apache-2.0
"""A call that a signal handler makes while its thread is about to send one."""

from unittest import mock

from dthreading._client.session.calls import ACQUIRE, RELEASE, TRY_ACQUIRE
from dthreading._client.transport.client import Client
from tests.call_helpers import target


def test_acquire_succeeds_if_a_handler_has_used_the_lock_just_before_it_was_sent(fake, client):
    fake.state.lock("orders")
    lock, submit, has_run = target(), Client._submit, []
    client.call(lock, "echo", (), TRY_ACQUIRE)

    def run_handler_then_submit(self, call, *arguments, **options):
        if not has_run:
            has_run.append(True)
            fence = client.call(lock, "acquire", (True, 1), ACQUIRE, 20).value
            client.call(lock, "release", (fence,), RELEASE)
        submit(self, call, *arguments, **options)

    with mock.patch.object(Client, "_submit", run_handler_then_submit):
        assert client.call(lock, "acquire", (True, 1), ACQUIRE, 20).value
