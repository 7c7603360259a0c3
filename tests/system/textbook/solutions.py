# SPDX-License-Identifier: Apache-2.0
"""Classic solutions of synchronisation problems, for any implementation of the primitives.

A solution gets `new`, which makes primitives, and `log`, which appends to the trace. It returns its actors, each of
which runs in a process that then exits. The trace is the same in every schedule. `new.Unowned` is a semaphore whose
permits another process releases, and `new.integers` are in shared memory.
"""

from collections.abc import Callable
from functools import partial
from typing import NamedTuple


class Solution(NamedTuple):
    actors: Callable
    waiter: int | None
    """The actor that waits for the later ones while it holds nothing, and so may be paused."""


SOLUTIONS: dict[str, Solution] = {}


def solution(waiter: int | None = None):
    def register(actors):
        SOLUTIONS[actors.__name__] = Solution(actors, waiter)

    return register


@solution(waiter=0)
def rendezvous(new, log):
    first, second = new.Semaphore(0), new.Semaphore(0)

    def party(mine, theirs):
        log("before")
        mine.release()
        theirs.acquire()
        log("after")

    return [partial(party, first, second), partial(party, second, first)]


@solution(waiter=0)
def reusable_barrier(new, log):
    mutex, entrance, way_out, count = new.Lock(), new.Unowned(0), new.Unowned(1), new.integers(1)

    def pass_turnstile(step, last, opens, closes):
        with mutex:
            count[0] += step
            if count[0] == last:
                closes.acquire()
                opens.release()
        opens.acquire()
        opens.release()

    def party():
        for phase in range(3):
            log(phase)
            pass_turnstile(1, 3, entrance, way_out)
            pass_turnstile(-1, 0, way_out, entrance)

    return [party] * 3


@solution(waiter=1)
def bounded_buffer(new, log):
    spaces, items, mutex = new.Unowned(2), new.Semaphore(0), new.Lock()
    cells, produced = new.integers(2), new.integers(1)

    def producer():
        for _ in range(2):
            spaces.acquire()
            with mutex:
                cells[produced[0] % 2] = produced[0]
                produced[0] += 1
            items.release()

    def consumer():
        for position in range(4):
            items.acquire()
            log(cells[position % 2])
            spaces.release()

    return [producer, producer, consumer]


@solution(waiter=2)
def readers_and_writer(new, log):
    room, mutex, readers = new.Unowned(1), new.Lock(), new.integers(1)
    second_came, closing = new.Event(), new.Event()

    def reader(read):
        with mutex:
            readers[0] += 1
            if readers[0] == 1:
                room.acquire()
        read()
        with mutex:
            readers[0] -= 1
            if readers[0] == 0:
                room.release()

    def read_until_closing():
        second_came.set()
        closing.wait()
        log("read")

    def writer():
        second_came.wait()
        with room:
            log("written")

    return [partial(reader, second_came.wait), partial(reader, read_until_closing), writer, closing.set]


@solution(waiter=2)
def philosophers(new, log):
    footman, forks, served = new.BoundedSemaphore(2), [new.Lock() for _ in range(3)], new.Event()

    def philosopher(seat):
        with footman, forks[seat], forks[(seat + 1) % 3]:
            log("begins")
            served.wait()
            log("ends")

    def host():
        served.set()
        with footman, footman:  # waits for an empty table; a paused holder keeps a permit that nobody wants
            pass

    return [*(partial(philosopher, seat) for seat in range(3)), host]


@solution(waiter=1)
def smokers(new, log):
    table, turns = new.Unowned(1), [new.Semaphore(0), new.Semaphore(0)]

    def agent(turn):
        table.acquire()
        log("laid")
        turn.release()

    def smoker(turn):
        turn.acquire()
        log("taken")
        table.release()

    return [partial(actor, turn) for actor in (agent, smoker) for turn in turns]


@solution(waiter=0)
def barbershop(new, log):
    customers, chair, seated, finished = (new.Semaphore(0) for _ in range(4))

    def barber():
        for _ in range(3):
            customers.acquire()
            chair.release()
            seated.acquire()
            log("cuts")
            finished.release()

    def customer():
        customers.release()
        chair.acquire()
        log("sits")
        seated.release()
        finished.acquire()

    return [barber, *[customer] * 3]


@solution(waiter=0)
def dancers(new, log):
    mutex, lines, waiting = new.Unowned(1), [new.Semaphore(0), new.Semaphore(0)], new.integers(2)
    followed = new.Semaphore(0)

    def pair_up(own, other):
        mutex.acquire()
        if waiting[other]:
            waiting[other] -= 1
            lines[other].release()
        else:
            waiting[own] += 1
            mutex.release()
            lines[own].acquire()

    def leader():
        pair_up(0, 1)
        followed.acquire()
        log("leader")
        mutex.release()

    def follower():
        pair_up(1, 0)
        log("follower")
        followed.release()

    return [leader, leader, follower, follower]


@solution()
def monitor(new, log):
    lock, slot = new.Lock(), new.integers(1)
    filled, emptied = new.Condition(lock), new.Condition(lock)

    def change(value, awaited, notified):
        with lock:
            awaited.wait_for(lambda: slot[0] != value)
            slot[0] = value
            log(value)
            notified.notify()

    put, take = partial(change, 1, emptied, filled), partial(change, 0, filled, emptied)
    return [take, put, put, take]


@solution(waiter=0)
def starting_signal(new, log):
    signal = new.Event()

    def starter():
        log("start")
        signal.set()

    return [lambda: log(signal.wait()), starter, lambda: log(signal.wait())]


@solution()
def phases(new, log):
    barrier = new.Barrier(3)

    def party():
        for phase in range(2):
            log(phase)
            barrier.wait()

    return [party] * 3


@solution(waiter=0)
def pipeline(new, log):
    numbers, squares = new.Queue(1), new.Queue(1)

    def source():
        for number in 1, 2, 3, 0:
            numbers.put(number)

    def square():
        for number in iter(numbers.get, 0):
            squares.put(number**2)
        squares.put(0)

    return [square, source, lambda: log(list(iter(squares.get, 0)))]


@solution(waiter=0)
def workers_and_join(new, log):
    jobs = new.Queue()

    def submitter():
        jobs.put("job")
        jobs.put("job")
        jobs.join()
        log("joined")

    def worker():
        log(jobs.get())
        jobs.task_done()

    return [submitter, worker, worker]
