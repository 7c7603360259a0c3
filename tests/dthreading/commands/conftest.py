# SPDX-License-Identifier: Apache-2.0
"""Fixtures that run a command in this process, against replicas that only the test plays."""

import pytest

from dthreading._client.discovery import admin_client
from dthreading._client.settings import config
from dthreading.commands.cli import main
from tests.client_files import host_in
from tests.dthreading.commands.harness import FakeGroup, Result


@pytest.fixture
def host(tmp_path):
    """A home folder and an environment without the settings of whoever runs the tests."""
    with host_in(tmp_path) as made:
        yield made


@pytest.fixture
def fake_group(host, monkeypatch) -> FakeGroup:
    """Three healthy replicas, which the settings name. No socket is opened."""
    group = FakeGroup()
    monkeypatch.setattr(admin_client, "with_connection", group.with_connection)
    config.configure(servers=list(group.statuses), namespace="shop")
    return group


@pytest.fixture
def command(host, capsys):
    """Runs `dthreading` with the given words."""

    def run(*words: object) -> Result:
        return Result(main(list(map(str, words))), *capsys.readouterr())

    return run
