# SPDX-License-Identifier: Apache-2.0
"""Replica memory per idle lock, session and waiter; also checks that idle objects are dropped.

A replica also keeps the log entries since its last snapshot, so the group is first driven past a snapshot. The
memory that this frees stays in the process and holds the later entries. Any further growth is state.
"""

from collections.abc import Callable

from benchmarks.harness import procfs
from benchmarks.harness.core import Cluster, Options, Section, Table, followers, group, pid_of
from benchmarks.harness.session_pool import Member, SessionPool, Stream, lock, pump
from dthreading._client.session.calls import ACQUIRE, READ

PAST_SNAPSHOT = 52_000
"""Enough commands for every replica to take a snapshot, which happens every 50 000 entries."""

STREAMS = 64


def run(options: Options) -> Section:
    section = Section("Memory of idle locks, sessions and waiters")
    section.notes.append(
        "Growth of a replica's resident memory, leader and follower, divided by the number of items added. The log's"
        " memory is excluded by first driving the group past a snapshot."
    )
    locks, sessions, waiters = options.pick(20_000, 10_000), options.pick(2000, 1000), options.pick(20_000, 10_000)
    rows = []
    with group(memory=True) as cluster, SessionPool(cluster) as pool:
        streams = [Stream(member, lock(f"busy {i}")) for i, member in enumerate(pool.open(STREAMS))]
        pump(pool, streams, options.pick(2, 1) * PAST_SNAPSHOT)

        def grown(what: str, count: int, add: Callable[[], None]) -> None:
            before = _memory(cluster)
            add()
            pump(pool, streams, 2 * STREAMS)
            each = [(now - then) / count for now, then in zip(_memory(cluster), before, strict=True)]
            rows.append([what, count, *each])
            section.add(f"one {what}", max(each), "bytes", note=f"mean of {count}")

        attached = pool.open(1)
        grown("lock, attached and free", locks, lambda: _attach(pool, attached[0], locks))
        added: list[Member] = []
        grown("session with its connection", sessions, lambda: added.extend(pool.open(sessions)))
        grown("waiter", waiters, lambda: _wait(pool, added[:20], waiters))
        pool.close([member for member in pool.members if member is not streams[0].member])
        pump(pool, streams[:1], 2)
        left = cluster.leader().ask("status")
        section.add("objects left at the end", left["objects"] - 1, "", 0, "besides the one that is still in use")
        section.add("sessions left", left["sessions"] - 1, "", 0, "besides the benchmark's own")
    section.tables.append(Table(["item", "count", "leader, bytes each", "follower, bytes each"], rows))
    return section


def _memory(cluster: Cluster) -> tuple[int, int]:
    leader = cluster.leader()
    return procfs.rss_bytes(pid_of(leader)), procfs.rss_bytes(pid_of(followers(cluster, leader)[0]))


def _attach(pool: SessionPool, member: Member, count: int) -> None:
    answered: list[object] = []
    for number in range(count):
        member.call(lock(f"idle {number}"), "locked", (), READ, answered.append)
    pool.until(lambda: len(answered) == count)


def _wait(pool: SessionPool, members: list[Member], count: int) -> None:
    targets = [lock("wanted") for _ in members]
    held: list[object] = []
    for number in range(count + 1):
        index = number % len(members)
        members[index].call(targets[index], "acquire", (True, 1), ACQUIRE, held.append)
    pool.until(lambda: held)
