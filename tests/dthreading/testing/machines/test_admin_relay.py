# SPDX-License-Identifier: Apache-2.0
"""The helper that sends operators' queries from another network namespace."""

import io
import json
import sys
import threading
from unittest.mock import Mock

from dthreading._client.discovery import admin_client
from dthreading.testing.machines import admin_relay, group
from tests.dthreading.commands.harness import FIRST, FOURTH, FakeGroup


def test_each_request_gets_one_line_with_null_for_unreachable_server(monkeypatch, capsys):
    replicas = FakeGroup()
    replicas.answer("sessions", [{"nonce": b"\x01\xff"}])
    requests = [[FOURTH, FIRST], "sessions", [7], 1], [[], "status", [], 1]
    monkeypatch.setattr(admin_client, "with_connection", replicas.with_connection)
    monkeypatch.setattr(sys, "stdin", io.StringIO("\n".join(map(json.dumps, requests))))
    admin_relay.main()
    assert list(map(json.loads, capsys.readouterr().out.splitlines())) == [[None, [{"nonce": "01ff"}]], []]
    assert replicas.queries == [(FIRST, "sessions", 7)]


def test_threads_of_a_group_take_turns_with_the_helper(monkeypatch, tmp_path):
    steps = []

    def write_json(_process, request):
        _servers, question, *_ = request
        steps.append(question)
        if question == "first":
            second.start()
            second.join(0.1)  # its chance to take the answer to the first question

    def read_line(_process):
        steps.append("answer")
        return "[]"

    monkeypatch.setattr(group, "Network", Mock())
    monkeypatch.setattr(group, "write_json", write_json)
    monkeypatch.setattr(group, "read_line", read_line)
    unstarted = group.MachineGroup(1, directory=tmp_path, secret=False)
    second = threading.Thread(target=unstarted._ask_each, args=([], "second", (), 1))
    unstarted._ask_each([], "first", (), 1)
    second.join()
    assert steps == ["first", "answer", "second", "answer"]
