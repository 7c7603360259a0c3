# SPDX-License-Identifier: Apache-2.0
"""Asks the replicas of a test about their state, and waits until it is as expected."""

import contextlib
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final, Protocol

from dthreading._client.discovery import admin_client
from dthreading._client.settings import config
from dthreading.errors import DThreadingError
from dthreading.testing.groups.replicas import READY_S

__all__ = ["ANSWER_S", "ask_each", "until"]

ANSWER_S: Final = 1.0
"""The timeout for one replica's answer; the replica may be paused or cut off."""

POLL_S: Final = 0.02
"""The pause between two evaluations of the condition of `until`."""

LOG_TAIL_CHARS: Final = 2000
"""How much of each replica's log a TimeoutError shows."""


class _HasLog(Protocol):
    """What `until` needs of a replica, which may belong to another process."""

    @property
    def name(self) -> str: ...

    def log(self) -> str: ...


def ask_each(
    settings: config.Settings, servers: Sequence[str], question: str, about: tuple[object, ...], timeout_s: float
) -> list[Any]:
    """Sends an operator's query to several replicas at once. Returns their answers, with None for each missing one.

    Args:
        settings: the client's settings, which name the secret.
        servers: the addresses of the replicas.
        question: the name of the query, such as "status".
        about: the arguments of the query.
        timeout_s: the most seconds to wait for each answer.

    """

    def ask(server: str) -> object:
        try:
            return admin_client.ask_server(settings, server, question, about, timeout_s)
        except OSError, DThreadingError:
            return None

    with ThreadPoolExecutor(max(1, len(servers))) as pool:
        return list(pool.map(ask, servers))


def until(condition: Callable[[], Any], replicas: Sequence[_HasLog], timeout_s: float = READY_S) -> Any:
    """Polls `condition` until it returns a true value, and returns that. OSError and EOFError count as false.

    Raises:
        TimeoutError: `timeout_s` seconds have passed. The message includes the logs of `replicas`.

    """
    deadline = time.monotonic() + timeout_s
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError, EOFError):
            if result := condition():
                return result
        time.sleep(POLL_S)
    logs = "\n".join(f"--- {replica.name}\n{replica.log()[-LOG_TAIL_CHARS:]}" for replica in replicas)
    raise TimeoutError(f"the condition is still false after {timeout_s:g} s\n{logs}")
