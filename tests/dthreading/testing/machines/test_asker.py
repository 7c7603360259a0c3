# SPDX-License-Identifier: Apache-2.0
"""The helper that sends operators' queries from another network namespace."""

import io
import json
import sys

from dthreading._client.discovery import admin_client
from dthreading.testing.machines import asker
from tests.dthreading.commands.harness import FIRST, FOURTH, FakeGroup


def test_each_request_gets_one_line_with_null_for_unreachable_server(monkeypatch, capsys):
    replicas = FakeGroup()
    replicas.answer("sessions", [{"nonce": b"\x01\xff"}])
    requests = [[FOURTH, FIRST], "sessions", [7], 1], [[], "status", [], 1]
    monkeypatch.setattr(admin_client, "with_connection", replicas.with_connection)
    monkeypatch.setattr(sys, "stdin", io.StringIO("\n".join(map(json.dumps, requests))))
    asker.main()
    assert list(map(json.loads, capsys.readouterr().out.splitlines())) == [[None, [{"nonce": "01ff"}]], []]
    assert replicas.queries == [(FIRST, "sessions", 7)]
