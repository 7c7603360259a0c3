# SPDX-License-Identifier: Apache-2.0
"""Sending an operator's order."""

import getpass
import os
import socket
from unittest import mock

import pytest

from dthreading._client.settings import config
from dthreading.commands.common import CommandFailed
from dthreading.commands.manage.object_changes import record_request, send_order, signature
from dthreading.errors import NotAllowed
from tests.dthreading.commands.harness import LEADER


@pytest.mark.parametrize(
    ("error", "message"),
    [(TimeoutError("timed out"), "did not say whether it is deleted"), (NotAllowed("no"), "no access")],
)
def test_send_order_tells_unknown_outcome_from_denial(fake_group, error, message):
    fake_group.answer("delete", error)
    with pytest.raises(CommandFailed, match=message):
        send_order(config.current(), LEADER, "deleted", "delete", "shop", "orders")


def test_signature_of_user_without_name_has_user_id():
    with mock.patch.object(getpass, "getuser", side_effect=KeyError):
        assert signature() == f"user {os.getuid()} on {socket.gethostname()}"


def test_record_request_only_warns_if_unanswered(fake_group, capsys):
    fake_group.answer("record", TimeoutError("timed out"))
    record_request(config.current(), {"asked": LEADER}, "backup")
    assert "may not have logged this command" in capsys.readouterr().err
