# SPDX-License-Identifier: Apache-2.0
"""A bank and a pipeline that are correct only if transactions are. The simulator and the nemesis both run them.

Each thread makes its own instances. Their `pause` is called between a read and the commit, so that faults strike there.
The methods raise AssertionError for a violation, and pass on the errors of a lost session.
"""

import random
from collections import Counter
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Final

import dthreading
from dthreading import Transaction, queue

__all__ = ["Bank", "Pipeline"]

OPENING_BALANCES: Final = {"a": 50, "b": 50}
BRANCHES: Final = ("east", "west")
WAIT_S: Final = 0.3
"""How long a thread waits for an item or for room, before it turns to other work."""


class Bank:
    """Accounts in two Dicts. Their total is constant, and none is overdrawn."""

    def __init__(self, rng: random.Random, pause: Callable[[], object]) -> None:
        self._rng = rng
        self._pause = pause
        self._branches = [dthreading.Dict(OPENING_BALANCES, name=name) for name in BRANCHES]

    def transfer(self) -> None:
        """Move money to the other branch. The credit is the first step, so that a conflict has to prevent it."""
        source, target = self._rng.sample(self._branches, 2)
        payer, payee = self._rng.choices(list(OPENING_BALANCES), k=2)
        balance = source[payer]
        amount = self._rng.randint(0, balance)
        self._pause()
        with suppress(dthreading.Conflict), Transaction() as t:
            t.increment(target, payee, amount)
            t.expect(source, payer, balance)
            t.set(source, payer, balance - amount)

    def audit(self) -> bool:
        """Check the balances of one moment. Return False if they changed while they were read."""
        balances = []
        try:
            with Transaction() as t:
                for branch in self._branches:
                    for account, balance in branch.copy().items():
                        t.expect(branch, account, balance)
                        balances.append(balance)
        except dthreading.Conflict:
            return False
        assert sum(balances) == len(BRANCHES) * sum(OPENING_BALANCES.values()), f"the total has changed: {balances}"
        assert min(balances) >= 0, f"an account is overdrawn: {balances}"
        return True


class Pipeline:
    """Two stages with a short queue between them. Each job counts once in each stage."""

    def __init__(self, rng: random.Random, pause: Callable[[], object]) -> None:
        self._rng = rng
        self._pause = pause
        self._submitted: dthreading.Set[str] = dthreading.Set(name="submitted")
        self._jobs: queue.Queue[str] = queue.Queue(name="pipeline jobs")
        self._passed: dthreading.Dict[str, int] = dthreading.Dict(name="passed")
        self._results: queue.Queue[str] = queue.Queue(2, name="pipeline results")
        self._collected: dthreading.List[str] = dthreading.List(name="collected")

    def submit(self, job: str) -> None:
        """Add a job, unless it was added before. So the call may be repeated if its outcome is unknown."""
        with suppress(dthreading.Conflict), Transaction() as t:
            t.put(self._jobs, job)
            t.expect_missing(self._submitted, job)
            t.add(self._submitted, job)

    def pass_on(self) -> None:
        """Count a few jobs, and pass them to the second stage. They go back if that has no room."""
        with (
            suppress(queue.Empty, queue.Full),
            self._jobs.tasks(self._rng.randint(1, 3), timeout=WAIT_S) as jobs,
            Transaction(finish=self._jobs, timeout=WAIT_S) as t,
        ):
            for job in jobs:
                t.increment(self._passed, job)
                t.put(self._results, job)
            self._pause()

    def collect(self) -> None:
        """Record a few results."""
        with (
            suppress(queue.Empty),
            self._results.tasks(self._rng.randint(1, 3), timeout=WAIT_S) as jobs,
            Transaction(finish=self._results) as t,
        ):
            for job in jobs:
                t.append(self._collected, job)
            self._pause()

    def finish(self, acknowledged: Collection[str]) -> None:
        """Do the remaining jobs, and check the counts. `acknowledged` has jobs whose `submit` has returned.

        Other threads may still be at work, so only the jobs that were submitted before this call must be complete.
        """
        submitted = set(self._submitted)
        assert submitted.issuperset(acknowledged), f"submissions were lost: {set(acknowledged) - submitted}"
        while self._jobs.unfinished_tasks or self._results.unfinished_tasks:
            self.pass_on()
            self.collect()
        for stage, counts in enumerate((Counter(self._passed.copy()), Counter(self._collected)), 1):
            wrong = {job: counts[job] for job in sorted(submitted.union(counts)) if counts[job] != 1}
            assert not wrong, f"these jobs have not counted once in stage {stage}: {wrong}"
