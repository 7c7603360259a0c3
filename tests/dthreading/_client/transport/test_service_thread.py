# SPDX-License-Identifier: Apache-2.0
"""The start of the service thread."""

import threading
import time
from unittest.mock import Mock

import pytest

from dthreading._client.transport.service_loop import ServiceThread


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

    service = ServiceThread(time.monotonic, Mock(), 10.0, threaded=True)
    monkeypatch.setattr(service, "_run", lambda *_: has_begun.set())
    with monkeypatch.context() as patch:
        patch.setattr(threading, name, start_and_interrupt)
        with pytest.raises(Interrupted):
            service.start()
