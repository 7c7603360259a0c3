# SPDX-License-Identifier: Apache-2.0
"""Fixtures for lookups that reach only the test's name server, and for an embedded group of the test's own."""

import contextlib
import os
import signal
import socket
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from dthreading._client.discovery import name_servers, resolve
from dthreading._system.config_files import rows_of
from tests.dthreading._client.discovery.embedded_programs import replicas_in
from tests.fake_name_server import name_server, records


@pytest.fixture
def etc(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    """The folder with `hosts` and `resolv.conf` of a system whose own lookups use only these files."""
    real = socket.getaddrinfo

    def look_up(host: str, *arguments: Any, **more: Any) -> Any:
        host.encode("idna")
        listed = {name: address for address, *names in rows_of(resolve.HOSTS) for name in names}
        return real(listed.get(host, host), *arguments, **more, flags=socket.AI_NUMERICHOST)

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    monkeypatch.setattr(socket, "gethostname", lambda: "here")
    monkeypatch.setattr(resolve, "HOSTS", str(tmp_path / "hosts"))
    monkeypatch.setattr(name_servers, "RESOLV_CONF", str(tmp_path / "resolv.conf"))
    for variable in ("LOCALDOMAIN", "RES_OPTIONS"):
        monkeypatch.delenv(variable, raising=False)
    for patience in ("CHOSEN_TRY_S", "SYSTEM_TRY_S"):
        monkeypatch.setattr(name_servers, patience, 60.0)
    return tmp_path


@pytest.fixture
def serve(monkeypatch: pytest.MonkeyPatch, etc: Path) -> Iterator[Callable[..., None]]:
    """Returns a function that sets the records of locks.example.org."""
    answers = [records("locks.example.org")]

    def answer(packet: bytes) -> bytes | None:
        return answers[-1](packet)

    with name_server(answer) as address:
        monkeypatch.setenv("DTHREADING_NAMESERVERS", address)
        yield lambda *lines: answers.append(records("locks.example.org", *lines))


@pytest.fixture
def home(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A temporary state directory. Replicas that were started in it are killed afterwards."""
    path = tmp_path_factory.mktemp("s")
    monkeypatch.setenv("XDG_STATE_HOME", str(path))
    for name in ("DTHREADING_SERVERS", "DTHREADING_NAMESPACE"):
        monkeypatch.delenv(name, raising=False)
    yield path
    for pid in replicas_in(path):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
