# SPDX-License-Identifier: Apache-2.0
"""Containers under load: busy counters, and how long others wait while a million entries are written, read or expire.

`--base REVISION writes-16 changes-16` compares plain writes and `change` with an earlier release.

A tenth of the entries expire, since each needs a call for its time to live. `EXPIRING_PERCENT=100` takes five minutes.
"""

import os
import statistics
import time
from contextlib import suppress
from typing import Any, Final

from benchmarks.harness import procfs
from benchmarks.harness.client_pool import Fleet, Tasks, spread
from benchmarks.harness.core import Options, Section, group, replicas_cpu_s
from benchmarks.harness.worker import Client, Worker, obey
from tests.cluster import Cluster

WAIT_MAX_S: Final = 0.2
IDLE_S: Final = 0.1
"""The most CPU time that an idle group uses in half a second."""

IN_FLIGHT: Final = 500
"""The calls that give entries their times to live are sent this many at a time."""


def counting(fleet: Fleet, how: str) -> Tasks:
    """Sixteen clients that write one key."""
    name = fleet.name(how)
    return spread(16, "Counting", lambda _: {"name": name, "how": how})


def run(options: Options) -> Section:
    section = Section("Containers under load")
    with group(memory=False) as cluster:
        _counters(section, cluster, options)
        _large(section, cluster, options.pick(1_000_000, 40_000))
    return section


def _counters(section: Section, cluster: Cluster, options: Options) -> None:
    seconds = options.span_s(2.0, 0.3)
    with Fleet(cluster, cluster.leader()) as fleet:
        rounds = [
            [fleet.run(counting(fleet, how), seconds) for how in ("write", "increment", "change")]
            for _ in range(options.pick(3, 1))
        ]
    writes, increments, changes = (statistics.median(each.rate for each in side) for side in zip(*rounds, strict=True))
    measured, floor = f"{increments:.0f} a second", f"{writes:.0f} plain writes a second"
    section.goal(
        "increment, 16 clients", increments / max(writes, 1), "x", measured=measured, floor=floor, at_least=0.9
    )
    attempts, calls = (sum(result[what] for result in rounds[-1][-1].results) for what in ("attempts", "calls"))
    section.add("attempts of a change with 16 rivals", attempts / calls, "", 3, f"{changes:.0f} changes a second")


def _large(section: Section, cluster: Cluster, entries: int) -> None:
    with Writer(cluster) as writer, Worker(cluster, DTHREADING_KEEP_LOCKS="0") as other:
        other.ask("locks", "bystander")

        def note_wait(what: str, *command: Any) -> None:
            writer.start(*command)
            longest_s = other.ask("lasting", 0.1)["longest"]
            while not writer.has_answered:
                longest_s = max(longest_s, other.ask("lasting", 0.1)["longest"])
            writer.answer()
            section.add(f"longest wait of another client: {what} {entries:,} entries", longest_s, "s", WAIT_MAX_S)

        def copy_s(name: str) -> float:
            def cpu_s() -> float:
                return procfs.cpu_s(writer.pid) + replicas_cpu_s(cluster)

            before_s = cpu_s()
            for _ in range(60):  # followers and snapshots are still busy with the write
                time.sleep(0.5)
                earlier_s, before_s = before_s, cpu_s()
                if before_s - earlier_s < IDLE_S:
                    break
            writer.ask("copy", name)
            return cpu_s() - before_s

        writer.ask("update", "tenth", entries // 10)
        tenth_s = statistics.median(copy_s("tenth") for _ in range(3))
        writer.ask("clear", "tenth")
        note_wait("writing", "update", "large", entries)
        large_s = statistics.median(copy_s("large") for _ in range(3))
        section.add(f"CPU of a copy of {entries:,} entries, to a tenth", large_s / tenth_s, "x", 12)
        note_wait("overwriting", "update", "large", entries)
        note_wait("reading", "copy", "large")
        expiring = entries * int(os.environ.get("EXPIRING_PERCENT", "10")) // 100
        if spread_s := max(0, writer.ask("expire_together", "large", expiring)):
            section.notes.append(f"The entries expire within {spread_s:.1f} s, since it took too long to touch them.")
        note_wait(f"the expiry of {expiring:,} of", "wait_until_removed", "large", entries - expiring)
        note_wait("clearing what is left of", "clear", "large")
        note_wait("extending by, and removing half of,", "halve", entries)


class Writer(Worker):
    """The process that has the large containers."""

    command = (__spec__.name,)


class _Commands(Client):
    """Each returns when the group has finished its work, since a call of the container waits for that."""

    def update(self, name: str, count: int) -> int:
        shared: Any = self._dthreading.Dict(name=name)
        shared.update(dict.fromkeys(range(count), 0))
        return len(shared)

    def copy(self, name: str) -> int:
        return len(self._dthreading.Dict(name=name).copy())

    def clear(self, name: str) -> None:
        self._dthreading.Dict(name=name).clear()

    def halve(self, count: int) -> None:
        shared: Any = self._dthreading.List(name="halved")
        shared.extend(range(count))
        del shared[::2]
        shared.clear()

    def expire_together(self, name: str, count: int) -> float:
        """Lets the first `count` entries expire at one moment. Returns how long after it the last one was touched."""
        from dthreading._client.session.calls import CALL  # noqa: PLC0415
        from dthreading._client.transport import runtime  # noqa: PLC0415 - the parent process must not load the client

        shared: Any = self._dthreading.Dict(name=name)
        client, target, key_of = runtime.client(), shared._dthreading_impl.target, shared._dthreading_impl.encode_key

        def touch(keys: range, until: float) -> None:
            for start in range(0, len(keys), IN_FLIGHT):
                ttl_us = max(0, int((until - time.monotonic()) * 1e6))
                some = keys[start : start + IN_FLIGHT]
                for call in [client.begin(target, "touch", (key_of(key), ttl_us), CALL) for key in some]:
                    client.end(call)

        assert len(shared) >= count
        began = time.monotonic()
        touch(range(count // 20), began + 1e6)
        until = time.monotonic() + 30 * (time.monotonic() - began) + 1
        touch(range(count), until)
        return time.monotonic() - until

    def wait_until_removed(self, name: str, left: int) -> None:
        shared: Any = self._dthreading.Dict(name=name)
        while len(shared) > left:
            time.sleep(0.1)
        with suppress(KeyError):
            shared.popitem()  # which waits until they are removed


if __name__ == "__main__":
    obey(_Commands())
