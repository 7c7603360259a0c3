# SPDX-License-Identifier: Apache-2.0
"""Small applications, each with a usual bug and its correction.

Workers repeat `step`, which calls `work` where the application would spend its time. `check` looks for the bug's harm.
"""

import asyncio
import contextlib
import random
import sqlite3
import threading
import time

import dthreading
import dthreading.asyncio
from dthreading.coordination import Election, named
from dthreading.queue import Queue

WORK_S = 0.05

BACKLOG = 200
"""Enough jobs to keep the workers busy during one strike."""

PREPARE_S = 0.2
"""How long a worker spends on an order before it takes the lock. So it holds the job far longer than the lock."""

RECOVERY_S = 0.5
"""How long a slow successor takes before it reads."""

jobs = Queue(name="jobs")
invoices = dthreading.List(name="invoices")
resized = dthreading.Set(name="resized")
orders = dthreading.Lock(name="orders")
stock = dthreading.Lock(name="stock")


def work_briefly():
    time.sleep(WORK_S)


def step(application, worker, work):
    with contextlib.suppress(dthreading.LockLost, dthreading.GroupUnreachable, dthreading.OutcomeUnknown):
        application.step(worker, work)
    print("step has ended")


def serve(application, worker, work=work_briefly):
    print("ready")
    while True:
        step(application, worker, work)


class Application:
    def __init__(self, folder, is_correct):
        self.path = folder / "shop.db"
        self.is_correct = is_correct
        self.job_count = 0
        self.sql("CREATE TABLE rows (number)")
        self.sql("CREATE TABLE fences AS SELECT 0 AS fence")

    def sql(self, statement, *parameters):
        with contextlib.closing(sqlite3.connect(self.path, timeout=300, isolation_level=None)) as database:
            database.execute("PRAGMA synchronous = OFF")
            return [value for (value,) in database.execute(statement, parameters)]

    def feed(self, backlog=BACKLOG):
        """Gives the workers their jobs, if they need any."""

    def check(self):
        """May be called while the workers run."""

    def finish(self):
        self.check()


class JobApplication(Application):
    def feed(self, backlog=BACKLOG):
        new = range(self.job_count, self.job_count + backlog - jobs.qsize())
        jobs.put_many(new)
        self.job_count += len(new)

    def finish(self):
        with contextlib.suppress(dthreading.TasksLost):  # the results show whether the job was done
            jobs.join()
        self.check()
        assert len(self.done()) == self.job_count, "a job was lost"


def check_unique(numbers, message):
    assert numbers, "nothing was written"
    assert len(numbers) == len(set(numbers)), message


class MissingFence(Application):
    harm = "two invoices have one number"

    def step(self, worker, work):
        with orders:
            fence = orders.fence if self.is_correct else 0
            self.sql("UPDATE fences SET fence = max(fence, ?)", fence)
            (number,) = self.sql("SELECT count(*) FROM rows")
            work()
            self.sql("INSERT INTO rows SELECT ? FROM fences WHERE fence = ?", number, fence)

    def check(self):
        check_unique(self.sql("SELECT number FROM rows"), self.harm)


class GetInPlaceOfTask(JobApplication):
    harm = "a job was lost"

    def step(self, worker, work):
        if self.is_correct:
            with jobs.task() as picture:
                self.resize(picture, work)
        else:
            self.resize(jobs.get(), work)
            jobs.task_done()

    def resize(self, picture, work):
        if picture not in resized:
            work()
            resized.add(picture)

    def done(self):
        return resized


class ReadOutsideLock(Application):
    harm = "two invoices have one number"

    def step(self, worker, work):
        number = len(invoices)
        with orders:
            if self.is_correct:
                number = len(invoices)
            work()
            invoices.append(number)

    def check(self):
        check_unique(invoices[:], self.harm)


class UnsafeToRepeat(JobApplication):
    harm = "an order was charged twice"

    def __init__(self, folder, is_correct):
        super().__init__(folder, is_correct)
        if is_correct:
            self.sql("CREATE UNIQUE INDEX once ON rows (number)")

    def step(self, worker, work):
        with jobs.task() as order:
            work()
            self.sql("INSERT OR IGNORE INTO rows VALUES (?)", order)

    def done(self):
        return self.sql("SELECT number FROM rows")

    def check(self):
        check_unique(self.done(), self.harm)


class OppositeOrders(Application):
    harm = "Deadlock"

    def step(self, worker, work):
        first, second = orders, stock
        if worker == "web2" and not self.is_correct:
            first, second = stock, orders
        with first:
            work()
            with second:
                invoices.append(len(invoices))


class LockInsideJob(JobApplication):
    """Gives each order the next invoice number, under a lock. The bug is a write without a fence."""

    harm = "two invoices have one number"

    def __init__(self, folder, is_correct):
        super().__init__(folder, is_correct)
        self.sql("ALTER TABLE rows ADD COLUMN job")

    def step(self, worker, work):
        with jobs.task() as order:
            time.sleep(PREPARE_S)
            with stock:
                fence = stock.fence if self.is_correct else 0
                self.sql("UPDATE fences SET fence = max(fence, ?)", fence)
                self.book(order, fence, work)

    def book(self, order, fence, work):
        (number,) = self.sql("SELECT count(*) FROM rows")
        work()
        self.sql("INSERT OR IGNORE INTO rows SELECT ?, ? FROM fences WHERE fence = ?", number, order, fence)

    def done(self):
        return self.sql("SELECT DISTINCT job FROM rows")

    def check(self):
        check_unique(self.sql("SELECT number FROM rows"), self.harm)


class SkipsDuplicates(LockInsideJob):
    """A stale write does harm only until a successor has booked the same order."""

    def __init__(self, folder, is_correct):
        super().__init__(folder, is_correct)
        self.sql("CREATE UNIQUE INDEX once ON rows (job)")


class SlowSuccessor(LockInsideJob):
    """A stale write does harm only once the successor has recovered from the unfinished booking."""

    def book(self, order, fence, work):
        unfinished = self.path.with_name("unfinished")
        if unfinished.exists():
            time.sleep(RECOVERY_S)
        unfinished.touch()
        super().book(order, fence, work)
        unfinished.unlink(missing_ok=True)


class DeposedLeader(MissingFence):
    """The leader of an election numbers the invoices. Other programs are busy with jobs that have no bug."""

    def step(self, worker, work):
        if worker.startswith("worker"):
            jobs.put("picture")
            with jobs.task():
                work()
                with stock:
                    work()
            return
        with named("planner", Election).leading() as term:
            fence = term if self.is_correct else 0
            self.sql("UPDATE fences SET fence = max(fence, ?)", fence)
            while True:
                (number,) = self.sql("SELECT count(*) FROM rows")
                work()
                self.sql("INSERT INTO rows SELECT ? FROM fences WHERE fence = ?", number, fence)
                invoices.append(number)  # raises once the leadership is lost


class CheckThenClaim(Application):
    """Threads claim the coupons that are due. Most of their calls are harmless, and some are under a lock."""

    harm = "a coupon was given twice"
    fault = "races"

    def step(self, worker, work):
        clerks = [threading.Thread(target=self.serve, args=(f"{worker} {number}",)) for number in range(2)]
        for clerk in clerks:
            clerk.start()
        for clerk in clerks:
            clerk.join()

    def serve(self, clerk):
        owners, counts = dthreading.Dict(name="owners"), dthreading.Dict(name="counts")
        for visit in range(1 << 30):
            time.sleep(random.uniform(0.1, 0.5))
            counts.change(f"visits of {clerk}", lambda count: count + 1, 0)
            with stock:
                counts["all visits"] = counts.get("all visits", 0) + 1
            coupon = f"{int(time.time()) // 2}-{random.randrange(4)}"
            if self.is_correct:
                is_mine = owners.setdefault(coupon, (clerk, visit)) == (clerk, visit)
            elif is_mine := coupon not in owners:
                owners[coupon] = clerk, visit
            if is_mine:
                invoices.append(coupon)

    def check(self):
        check_unique(invoices[:], self.harm)


class LostUpdateInTask(Application):
    """Tasks take payments from a queue, and add every fifth to a total, as its fee."""

    harm = "a fee was lost"
    fault = "races"

    def step(self, worker, work):
        asyncio.run(self.serve())

    async def serve(self):
        payments = dthreading.asyncio.Queue(name="payments")
        await asyncio.gather(self.receive(payments), self.book(payments), self.book(payments))

    async def receive(self, payments):
        for number in range(1 << 30):
            await asyncio.sleep(random.uniform(0.1, 0.4))
            await payments.put(number)

    async def book(self, payments):
        fees, charged = dthreading.asyncio.Value("i", 0, name="fees"), dthreading.asyncio.List(name="charged")
        while True:
            async with payments.task() as payment:
                if payment % 5:
                    continue
                if self.is_correct:
                    await fees.increment()
                else:
                    await fees.set(await fees.get() + 1)
                await charged.append(payment)

    def check(self):
        count = len(dthreading.List(name="charged"))  # first, since the workers go on
        assert count, "nothing was written"
        assert dthreading.Value("i", 0, name="fees").value >= count, self.harm


class UnfencedLedger(MissingFence):
    """A service's usual loop, which rests after an error. Its lock is mostly free, and its block is short."""

    fault = "quick-pauses"

    def step(self, worker, work):
        time.sleep(random.uniform(0, 0.1))
        try:
            super().step(worker, lambda: time.sleep(0.02))
        except dthreading.LockLost:
            time.sleep(0.5)


OF_THREE_STYLES = CheckThenClaim, LostUpdateInTask, UnfencedLedger

APPLICATIONS = MissingFence, GetInPlaceOfTask, ReadOutsideLock, UnsafeToRepeat, OppositeOrders

LOCK_INSIDE_JOB = SkipsDuplicates, SlowSuccessor
