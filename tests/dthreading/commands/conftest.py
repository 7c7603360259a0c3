# SPDX-License-Identifier: Apache-2.0
"""Fixtures that run a command in this process, against replicas that only the test plays."""

import pytest

import dthreading.queue
from dthreading._client.discovery import admin_client
from dthreading._client.settings import config
from dthreading.commands.cli import main
from dthreading.wire.codec import decode, encode
from dthreading.wire.messages import Query
from replicas.machine.log_commands import codec
from replicas.replica.admin.ages import Ages, Observer
from replicas.replica.admin.operator_commands import plan_delete
from tests.client_files import host_in
from tests.dthreading.commands.harness import FakeGroup, Result


@pytest.fixture
def host(tmp_path):
    """A home folder and an environment without the settings of whoever runs the tests."""
    with host_in(tmp_path) as made:
        yield made


@pytest.fixture
def fake_group(host, monkeypatch) -> FakeGroup:
    """Three healthy replicas, which the settings name. No socket is opened, so a deletion is sent as a query."""
    group = FakeGroup()
    monkeypatch.setattr("dthreading.commands.manage.delete.try_delete", lambda *_: None)
    monkeypatch.setattr(admin_client, "with_connection", group.with_connection)
    config.configure(servers=list(group.statuses), namespace="shop")
    return group


@pytest.fixture
def shop(fake_group, group, monkeypatch):
    """The in-process group, which also answers the commands' queries about objects."""
    prepared = fake_group._reply

    def reply(server, name, arguments):
        group.catch_up()
        if name == "delete":
            for command in plan_delete(*arguments[:2], group.machine):
                group.submit(codec.encode(command), wait=True)
            return True
        if name == "record":
            return True
        if name in {"locks", "contents"}:
            answer = Observer(Ages(), None, 0, tuple).answer(group.machine, Query(1, name, arguments))
            return decode(encode(answer)).value
        return prepared(server, name, arguments)

    monkeypatch.setattr(fake_group, "_reply", reply)
    return group


@pytest.fixture
def jobs(shop):
    """A queue with "a" and "b" waiting, "later" delayed, and "bad" failed."""
    made = dthreading.queue.Queue(name="jobs", max_deliveries=1)
    made.put_many(["bad", "a", "b"])
    made.put("later", delay=3600)
    with pytest.raises(OSError, match="no database"), made.task():
        raise OSError("no database\x1b[2J")
    return made


@pytest.fixture
def command(host, capsys):
    """Runs `dthreading` with the given words."""

    def run(*words: object) -> Result:
        return Result(main(list(map(str, words))), *capsys.readouterr())

    return run
