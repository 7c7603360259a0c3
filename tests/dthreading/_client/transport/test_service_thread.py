# SPDX-License-Identifier: Apache-2.0
"""The start of the service thread."""

import threading
import time

import pytest

from dthreading._client.settings.config import Settings
from dthreading._client.transport.service import Service


class Interrupted(Exception):
    """What a signal handler raises, as for a timeout."""


def test_interrupt_in_start_of_thread_that_has_begun_reaches_caller(monkeypatch: pytest.MonkeyPatch) -> None:
    has_begun = threading.Event()
    name = "_start_joinable_thread"
    start = getattr(threading, name)

    def start_and_interrupt(*arguments: object, **options: object) -> None:
        start(*arguments, **options)
        has_begun.wait()
        raise Interrupted

    service = Service(Settings(servers=("127.0.0.1:1",), namespace="test"), "a test", time.monotonic)
    monkeypatch.setattr(service.thread, "_run", lambda *_: has_begun.set())
    with monkeypatch.context() as patch:
        patch.setattr(threading, name, start_and_interrupt)
        with pytest.raises(Interrupted):
            service.thread.start()
