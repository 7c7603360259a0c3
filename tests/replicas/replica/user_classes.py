# SPDX-License-Identifier: Apache-2.0
"""A user's class, and the queries that add it to a group."""

from typing import Any

from dthreading.wire import messages as wire
from tests.replicas.replica.harness import Group

TEXT = """
import time
from dthreading.objects import reads

class Box:
    def __init__(self): self.items = []
    def put(self, item): self.items.append(item); return time.time()
    @reads
    def all(self): return self.items
"""


def ask(group: Group, number: int, query_name: str, *arguments: Any) -> dict[str, Any]:
    group.send(number, -1, wire.Query(1, f"objects.{query_name}", arguments))
    return dict([message for message in group.received[-1] if isinstance(message, wire.QueryAnswer)][-1].value)


def until_done(group: Group, number: int, query_name: str, *arguments: Any) -> dict[str, Any]:
    for _ in range(100):
        answer = ask(group, number, query_name, *arguments)
        if answer["done"] or answer.get("refused"):
            return answer
        group.pass_ms(20)
    raise AssertionError(answer)
