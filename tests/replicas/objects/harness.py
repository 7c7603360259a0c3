# SPDX-License-Identifier: Apache-2.0
"""Helpers for the tests of replicated queues."""

from queue import Empty

from tests.replicas.machine.harness import Client, Handle


def queue_of(client: Client, maxsize: int = 0, redeliver: bool = False, kind: str = "Queue") -> Handle:
    return client.attach(kind, "q", maxsize, redeliver)


def put(queue: Handle, *items: str) -> None:
    for item in items:
        assert queue.put(True, item.encode()) is None


def drain(queue: Handle) -> str:
    items = []
    while True:
        try:
            items.append(queue.get(False).decode())
        except Empty:
            return "".join(items)
