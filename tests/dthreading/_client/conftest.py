# SPDX-License-Identifier: Apache-2.0
"""Fixtures for a fake replica, and for clients and programs that are closed after each test."""

import importlib.util
import sys
import time
import weakref
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from dthreading._client.handles import private as handles_private
from dthreading._client.settings.config import Settings
from dthreading._client.transport.client import Client
from tests.dthreading._client.client_program import Program

# The folder is not a package (tests are imported by path), so this helper is loaded by path as well.
_spec = importlib.util.spec_from_file_location("client_fake", Path(__file__).with_name("fake_replica.py"))
assert _spec is not None
assert _spec.loader is not None
fake_module = importlib.util.module_from_spec(_spec)
sys.modules["client_fake"] = fake_module
_spec.loader.exec_module(fake_module)


RETURN_S = 5.0


def leaked_call_slots(client: Client) -> list[int]:
    """The call slots that are not free although they have no call and no undo. Each leak brings the process closer to
    LANES_PER_SESSION_MAX, at which all calls fail.
    """
    session = client._service.session
    if session is None or session.over:
        return []
    busy = [call_slot for call_slot in session._call_slots.all() if call_slot not in session._call_slots.free]
    return [call_slot.index for call_slot in busy if call_slot.pending is None and call_slot.undo is None]


@pytest.fixture
def secret_file(tmp_path: Path) -> Path:
    path = tmp_path / "secret"
    path.write_text(fake_module.SECRET.hex())
    path.chmod(0o600)
    return path


@pytest.fixture
def fake() -> Iterator[Any]:
    server = fake_module.Fake()
    yield server
    server.stop()


@pytest.fixture
def make_client(secret_file: Path) -> Iterator[Callable[..., Client]]:
    made: list[Client] = []

    def make(*fakes: Any, **settings: Any) -> Client:
        servers = tuple(one if isinstance(one, str) else one.address for one in fakes)
        made.append(Client(Settings(servers=servers, namespace="test", secret=secret_file, **settings)))
        return made[-1]

    yield make
    until = time.monotonic() + RETURN_S
    while any(map(leaked_call_slots, made)) and time.monotonic() < until:
        time.sleep(0.001)  # a caller may have its answer and not have returned yet
    lost = [leaked_call_slots(client) for client in made]
    for client in made:
        client.close()
    assert not any(lost), f"these call slots have leaked: {lost}"


@pytest.fixture
def client(fake: Any, make_client: Callable[..., Client]) -> Client:
    return make_client(fake)


@pytest.fixture
def run(fake: Any, secret_file: Path, tmp_path: Path) -> Iterator[Callable[..., Program]]:
    programs: list[Program] = []

    def start(lines: str, *options: str) -> Program:
        programs.append(Program(fake, secret_file, lines, tmp_path, *options))
        return programs[-1]

    yield start
    for program in programs:
        if program.poll() is None:
            program.kill()
        program.communicate()


@pytest.fixture
def during_weak_loop():
    """`during_weak_loop(action)` runs `action` once inside the next loop over a weak dictionary, if there is one."""

    def arm(action):
        def profile(frame, event, _):
            code = frame.f_code
            if event == "return" and code.co_filename == weakref.__file__ and code.co_name in {"items", "keys"}:
                sys.setprofile(None)
                action()

        sys.setprofile(profile)

    yield arm
    sys.setprofile(None)


@pytest.fixture
def _no_other_local_objects():
    """Hides the local objects that other tests have left, which a fork would share."""
    others = set(handles_private.local_objects)
    handles_private.local_objects.clear()
    yield
    handles_private.local_objects.update(others)
