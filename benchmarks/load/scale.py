# SPDX-License-Identifier: Apache-2.0
"""Checks that the cost of a call is unchanged with 1,000 locks, 1,000 sessions, or 10,000 waiters on one lock.

A nearly empty group and a heavily loaded group are measured in interleaved runs.
"""

import contextlib
from collections.abc import Callable

from benchmarks.harness.core import Options, Section, Side, Table, alternate, group
from benchmarks.harness.session_pool import Ring, SessionPool
from benchmarks.harness.worker import Worker

LOCKS = 1000
SESSIONS = 1000
WAITERS_FEW, WAITERS_MANY = 10, 10_000
RING_MEMBERS = 10
RATIO_MAX = 1.2
LEASE_MS = 10_000
"""The default lease. Each session sends a keepalive every 3.3 s, which is part of the measured cost."""


def run(options: Options) -> Section:
    section = Section("Scale: the cost of a call with many locks, sessions or waiters")
    section.notes.append(
        "Two groups of three replicas in memory, one with little state and one with much, measured alternately. The CPU"
        " ratio is of all three replicas together. *same* has equal state on both sides, and so shows the"
        " measurement noise on this machine."
    )
    rounds, pairs = options.pick(40, 12), 40
    rows = []

    def compare(what: str, few: Side, many: Side, calls: int, demand: float | None) -> None:
        found = alternate(few, many, rounds)
        each_us = [seconds / calls * 1e6 for seconds in found.seconds]
        rows.append([what, *each_us, found.time_ratio, *(cpu / calls * 1e6 for cpu in found.cpu_s), found.cpu_ratio])
        section.add(what, found.time_ratio, "x the time", demand)
        section.add("", found.cpu_ratio, "x the replicas' CPU", demand)

    with contextlib.ExitStack() as stack:
        small, large = (stack.enter_context(group(memory=True)) for _ in range(2))
        few, many = (stack.enter_context(Worker(each)) for each in (small, large))
        crowds = [stack.enter_context(SessionPool(each)) for each in (small, large)]

        def pair(worker: Worker) -> Callable[[], float]:
            return lambda: float(worker.ask("pairs", pairs))

        left = Side(small, pair(few))
        right = Side(large, pair(many))
        for worker in (few, many):
            worker.ask("locks", "one")
        compare("pair: same", left, right, pairs, None)
        many.ask("locks", *(f"lock {number}" for number in range(LOCKS)))
        compare(f"pair: 1 lock, {LOCKS} locks in rotation", left, right, pairs, RATIO_MAX)
        many.ask("locks", "one")
        with SessionPool(large, LEASE_MS) as pool:
            pool.open(SESSIONS)

            def among_sessions() -> float:
                many.start("pairs", pairs)
                pool.until(lambda: many.has_answered)  # keep sending all keepalives meanwhile
                return float(many.answer())

            compare(f"pair: 1 session, {SESSIONS + 1} sessions", left, Side(large, among_sessions), pairs, RATIO_MAX)
        rings = [
            Ring(pool, pool.open(RING_MEMBERS), waiters, "ring")
            for pool, waiters in zip(crowds, (WAITERS_FEW, WAITERS_MANY), strict=True)
        ]
        what = f"{WAITERS_FEW}, {WAITERS_MANY} waiters on one lock"
        compare(f"pair on another lock: {what}", left, right, pairs, RATIO_MAX)
        left = Side(small, lambda: rings[0].hand_over(2 * pairs))
        right = Side(large, lambda: rings[1].hand_over(2 * pairs))
        compare(f"hand-off: {what}", left, right, 2 * pairs, RATIO_MAX)
    heads = ["", "us, few", "us, many", "ratio", "CPU us, few", "CPU us, many", "ratio"]
    section.tables.append(Table(heads, rows, "Lower quartiles of the rounds, for one pair or one hand-off"))
    return section
