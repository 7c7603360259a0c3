# SPDX-License-Identifier: Apache-2.0
"""Redlock over 3 independent Redis servers, each with appendfsync always.

redlock-pottery  pottery's Redlock, which starts threads for each call
redlock-bare     the same algorithm without a library: one thread writes to all three servers, and then reads
"""

import os
import random
import time
from typing import Any

from harness.adapter import HOST, Client

from adapters.redis_server import RedisAlways

TTL_S = 10
RETRY_S_MAX = 0.2  # as in pottery
DELETE_IF_OWN = "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('del', KEYS[1])"


class PotteryClient(Client):
    def __init__(self, ports: list[int]):
        import redis

        self.masters = {redis.Redis(HOST, port) for port in ports}

    def lock(self, name: str) -> Any:
        from pottery import Redlock

        return Redlock(key=name, masters=self.masters, auto_release_time=TTL_S)


class BareClient(Client):
    def __init__(self, ports: list[int]):
        self.ports = ports

    def lock(self, name: str) -> Any:
        return BareLock(self.ports, name)


class BareLock:
    """Waits for the answers of all servers, and handles no failure of one."""

    def __init__(self, ports: list[int], name: str):
        import redis

        self.connections = [redis.Connection(host=HOST, port=port) for port in ports]
        self.name = name
        self.token = b""
        self.script = self.ask_all("SCRIPT", "LOAD", DELETE_IF_OWN)[0]

    def ask_all(self, *command: object) -> list[Any]:
        for connection in self.connections:
            connection.send_command(*command)
        return [connection.read_response() for connection in self.connections]

    def acquire(self) -> None:
        self.token = os.urandom(16)
        while True:
            answers = self.ask_all("SET", self.name, self.token, "NX", "EX", TTL_S)
            if answers.count(None) < len(answers) / 2:
                return
            self.release()
            time.sleep(random.uniform(0, RETRY_S_MAX))

    def release(self) -> None:
        self.ask_all("EVALSHA", self.script, 1, self.name, self.token)


class RedlockBare(RedisAlways):
    features = frozenset({"lock"})
    nodes = 3
    crash_ttl = TTL_S
    client = BareClient
    notes = "no fences, and no order of waiters, which poll at random intervals"

    def endpoints(self) -> list[int]:
        return self.ports


class RedlockPottery(RedlockBare):
    client = PotteryClient
    packages = ("redis", "pottery")


SYSTEMS = {"redlock-pottery": RedlockPottery, "redlock-bare": RedlockBare}
