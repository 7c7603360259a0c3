# SPDX-License-Identifier: Apache-2.0
"""Stops, continues and kills the embedded replica and its clients at random, under real holders and workers.

The embedded group promises that a living process loses nothing. So no lock, permit or job may ever have two holders, no
job may be lost, and no program may lose its session. The programs append what they do to one file, the *record*, whose
order does not depend on the group. The test appends each fault before it causes it.

A *round* has each kind of fault once, in an order and at times that the seed decides. Then all processes continue, and
must make progress. A round takes about eight seconds. `TEST_SCALE` multiplies the rounds, and `-s` prints the counts.
"""

import contextlib
import os
import random
import signal
import time
from collections import Counter
from pathlib import Path

import pytest

from tests.cluster import ROOT
from tests.scale import SCALE
from tests.system.programs import Program, Programs, processes_with, temporary_home, unconfigured_environment, until

SEED = 1
ROUNDS = 2 * SCALE
CLIENTS = 3
LEASE_S = 2
GAP_S_MAX = 1.2
"""The longest time between two faults. It is shorter than a long stop, so that faults overlap."""

SHORT_STOP_S = (0.1, 1.1 * LEASE_S)
LONG_STOP_S = (1.3 * LEASE_S, 2.5 * LEASE_S)
FAULTS = [(target, stop_s) for target in ("replica", "client") for stop_s in (SHORT_STOP_S, LONG_STOP_S, None)]
"""Each fault's target, and the range of seconds for which that is stopped. With None it is killed."""

CLIENT = """
    import asyncio, contextlib, itertools, random, traceback
    import dthreading.asyncio as aio
    from dthreading._client.locks import kept as kept_locks
    from dthreading._client.holds import records as process_records

    # With the usual thresholds, the next fault would come before a lock is kept.
    process_records.USES = kept_locks.USES = kept_locks.USES_MAX = 3
    kept_locks.GAP_S = 1
    place, clients, seed = map(int, sys.argv[1:])
    record = os.open("record", os.O_WRONLY | os.O_APPEND)
    jobs = queue.Queue(20, name="jobs")

    def note(event, subject):
        os.write(record, f"{os.getpid()} {event} {subject}\\n".encode())

    def stay(subject, seconds):
        note("enters", subject)
        time.sleep(seconds)
        note("leaves", subject)

    def hold(rng, kind, name, seconds_max):
        lock = kind(name=name)
        while True:
            with lock:
                stay(name, rng.uniform(0, seconds_max))
            time.sleep(rng.uniform(0, 0.05))

    def hold_in_task(rng):
        async def main():
            lock = aio.Lock(name="task-lock")
            while True:
                async with lock:
                    stay("task-lock", rng.uniform(0, 0.1))

        asyncio.run(main())

    def keep(rng):  # The process keeps a lock that only it uses, until another one visits.
        name = f"kept-lock:{place}"
        lock = threading.Lock(name=name)
        while True:
            with lock:
                if lock._dthreading_impl.holds.kept is not None:
                    note("used", "while-kept")
                stay(name, rng.uniform(0, 0.02))
            time.sleep(rng.uniform(0, 0.02))

    def visit(rng):
        name = f"kept-lock:{(place + 1) % clients}"
        while True:
            time.sleep(rng.uniform(0, 6))
            with threading.Lock(name=name):
                stay(name, 0.05)

    def produce(rng):
        for number in itertools.count():
            if os.path.exists("enough"):
                return note("has-finished", "producing")
            job = f"job:{os.getpid()}.{number}"
            with contextlib.suppress(threading.GroupUnreachable, threading.OutcomeUnknown, queue.Full):
                jobs.put(job, timeout=1)
                note("has-put", job)
            time.sleep(rng.uniform(0, 0.1))

    def work(rng):
        while True:
            with jobs.task() as job:
                stay(job, rng.uniform(0, 0.1))

    def run(number, activity, *arguments):
        try:
            activity(random.Random(f"{seed} {number}"), *arguments)
        except Exception as error:
            traceback.print_exc()
            note("fails", " ".join(repr(error).split()))

    activities = [
        (hold, threading.Lock, "lock", 0.05),
        (hold, threading.RLock, "long-lock", 6),  # its holder is still inside after most stops of the replica
        (hold, lambda name: threading.Semaphore(1, name=name), "permit", 0.2),
        (hold_in_task,),
        (keep,),
        (visit,),
        (produce,),
        (work,),
    ]
    for number, activity in enumerate(activities):
        threading.Thread(target=run, args=(number, *activity)).start()
    signal.pause()
"""

QUICK_SUBJECTS = ("lock", "permit", "task-lock", "kept-lock", "job")
"""The kinds of subjects that must be used again after each round."""


class Record:
    """Appends the test's faults to the record, and checks the lines that all processes have written."""

    def __init__(self, path: Path) -> None:
        path.touch()
        self._path = path
        self._position = 0
        self._killed: set[str] = set()
        self._holders: dict[str, str] = {}
        """By lock, permit or job, the pid of the process that is inside."""
        self._workers: dict[str, str] = {}
        """By job, the pid of the last process that has completed it."""
        self._put: set[str] = set()
        self.counts: Counter[str] = Counter()
        self.finished_producers: set[int] = set()
        self.errors: list[str] = []

    def append(self, pid: int, event: str, subject: str) -> None:
        with self._path.open("a") as file:
            file.write(f"{pid} {event} {subject}\n")

    def check(self) -> None:
        """Read the new lines, and fail if something has had two holders."""
        with self._path.open("rb") as file:
            file.seek(self._position)
            lines = [line for line in file if line.endswith(b"\n")]
        self._position += sum(map(len, lines))
        for line in lines:
            self._check_event(*line.decode().strip().split(maxsplit=2))

    def _check_event(self, pid: str, event: str, subject: str) -> None:
        kind = subject.partition(":")[0]
        match event:
            case "enters":
                assert subject not in self._holders, f"{pid} holds {subject}, and so does {self._holders[subject]}"
                if (former := self._workers.get(subject)) is not None:
                    assert former in self._killed, f"{pid} repeats {subject}, which the living {former} has done"
                if pid not in self._killed:  # a process may write a line between the record of its kill and its death
                    self._holders[subject] = pid
            case "leaves":
                if self._holders.get(subject) == pid:
                    del self._holders[subject]
                if kind == "job":
                    self._workers[subject] = pid
                self.counts[kind] += 1
            case "has-put":
                self._put.add(subject)
            case "has-finished":
                self.finished_producers.add(int(pid))
            case "fails":
                self.errors.append(f"{pid}: {subject}")
            case _:
                self.counts[f"{subject} {event}"] += 1
                if event == "killed":
                    self._killed.add(pid)
                    self._holders = {name: holder for name, holder in self._holders.items() if holder != pid}

    @property
    def unfinished_jobs(self) -> set[str]:
        """The jobs whose `put` has returned, and that no worker has completed."""
        return self._put - self._workers.keys()


class Nemesis:
    """Starts the clients, and causes the faults."""

    def __init__(self, start: Programs, home: Path, record: Record) -> None:
        self._start = start
        self._home = home
        self._record = record
        self._rng = random.Random(SEED)
        self._continue_at: dict[int, float] = {}
        """By the pid of each stopped process, when it continues."""
        self.clients = [self._start_client(place) for place in range(CLIENTS)]

    def _start_client(self, place: int) -> Program:
        return self._start(CLIENT, str(place), str(CLIENTS), str(self._rng.randrange(2**32)))

    def run_round(self) -> None:
        """Cause each kind of fault once, and return when the last stop is over."""
        for target, stop_s in self._rng.sample(FAULTS, len(FAULTS)):
            self._wait_until(time.monotonic() + self._rng.uniform(0, GAP_S_MAX))
            place = self._rng.randrange(CLIENTS)
            seconds = self._rng.uniform(*stop_s) if stop_s else None
            pid = self.clients[place].pid if target == "client" else self._find_replica()
            self._record.append(pid, "stopped" if seconds else "killed", target)
            if seconds:
                os.kill(pid, signal.SIGSTOP)
                self._continue_at[pid] = max(self._continue_at.get(pid, 0), time.monotonic() + seconds)
                continue
            self._continue_at.pop(pid, None)
            if target == "client":
                self.clients[place].close()
                self.clients[place] = self._start_client(place)
            else:
                os.kill(pid, signal.SIGKILL)
                until(lambda pid=pid: self._replica() != pid)
        self._wait_until(max(self._continue_at.values(), default=0))

    def _replica(self) -> int:
        """Return the pid of the replica that has locked the data, or 0. Those that have lost the race soon exit."""
        locks = self._home.glob(".local/state/dthreading/*/replica/lock")
        written = [lock.read_text().strip() for lock in locks]
        return next((pid for pid in processes_with("--embedded", str(self._home)) if str(pid) in written), 0)

    def _find_replica(self) -> int:
        """Wait until the clients have started a replica. It may still be replaying its log."""
        until(lambda: self._continue_due(time.monotonic()) or self._replica())
        return self._replica()

    def _wait_until(self, end: float) -> None:
        while (now := time.monotonic()) < end:
            self._continue_due(now)
            time.sleep(0.01)
        self._continue_due(now)

    def _continue_due(self, now: float) -> None:
        for pid in [pid for pid, at in self._continue_at.items() if at <= now]:
            del self._continue_at[pid]
            os.kill(pid, signal.SIGCONT)

    def close(self) -> None:
        """Continue the processes that a failure has left stopped."""
        self._continue_due(float("inf"))


def wait_for_progress(record: Record) -> None:
    """Wait until each quick subject is used again, and fail if a program has had an error."""
    record.check()
    before = record.counts.copy()

    def has_progressed() -> bool:
        record.check()
        return bool(record.errors) or all(record.counts[kind] > before[kind] for kind in QUICK_SUBJECTS)

    until(has_progressed)
    assert not record.errors


@pytest.mark.every_part
def test_random_faults_give_no_second_holder_and_lose_no_job(tmp_path: Path) -> None:
    record = Record(tmp_path / "record")
    with contextlib.ExitStack() as stack:
        home = stack.enter_context(temporary_home())
        environment = unconfigured_environment(home, PYTHONPATH=str(ROOT), DTHREADING_LEASE=str(LEASE_S))
        nemesis = Nemesis(stack.enter_context(Programs(environment, tmp_path)), home, record)
        stack.callback(nemesis.close)
        wait_for_progress(record)
        for _ in range(ROUNDS):
            nemesis.run_round()
            wait_for_progress(record)

        (tmp_path / "enough").touch()
        pids = {client.pid for client in nemesis.clients}
        until(lambda: record.check() or pids <= record.finished_producers)
        until(lambda: record.check() or not record.unfinished_jobs)
        assert not record.errors
        assert all(client.process.poll() is None for client in nemesis.clients)
    print(dict(sorted(record.counts.items())))
