# SPDX-License-Identifier: Apache-2.0
"""Tasks take turns at a lock or semaphore that their process keeps, with all guarantees of one in the group."""

import textwrap

import pytest

from tests.cluster import ROOT
from tests.system.programs import Group, Program, Programs

KEEPING = """
    import gc, itertools, threading as threads
    import dthreading.asyncio as asyncio
    from dthreading._client.locks import kept as keep_protocol
    from dthreading._client.transport import runtime
    from dthreading._client.locks import kept as kept_locks

    keep_protocol.IDLE_S = kept_locks.IDLE_S = kept_locks.GAP_S = kept_locks.KeptSemaphore._opening_s = 3600
    kept_locks.KeptLock._opening_s = 3600
    kept_locks.USES = kept_locks.USES_MAX = 2
    lock = getattr(asyncio, sys.argv[1])(name="x")

    def is_kept(lock=lock):
        line = getattr(lock, "_lock", lock)._dthreading_impl.grants.kept
        return line is not None and line.is_agreed and not line.is_closed

    async def keep(lock=lock):
        while not is_kept(lock):
            async with lock:
                pass

    async def turns():
        for _ in range(5):
            await asyncio.sleep(0)

    async def note(order, number):
        async with lock:
            order.append(number)

    def close():
        lock._dthreading_impl.grants.kept.close()

    async def assert_free():
        "It is free, and only one task gets it."
        assert await lock.acquire()
        assert not await lock.acquire(False)
        await lock.release()
"""

both_kinds = pytest.mark.parametrize("kind", ["Lock", "Semaphore"])


@pytest.fixture
def run(start: Programs):
    """Starts a program whose `main` has this body, and whose `lock` of that kind is kept when the body begins."""
    del start.environment["DTHREADING_KEEP_LOCKS"]

    def run(kind: str, body: str, end: str = "asyncio.run(main())", **environment: object) -> Program:
        main = "async def main():\n    await keep()\n" + textwrap.indent(textwrap.dedent(body), "    ")
        text = f"{textwrap.dedent(KEEPING)}\n{main}\n{textwrap.dedent(end)}\n"
        return start(text, kind, options=("-W", "ignore::DeprecationWarning"), **environment)

    return run


@pytest.mark.parametrize("kind", ["Lock", "Semaphore", "BoundedSemaphore", "Condition"])
def test_kept_object_needs_no_call(run, kind: str) -> None:
    body = """
        if isinstance(lock, asyncio.Condition):
            async with lock:
                await lock.notify()  # attaches the condition
            await keep()
        order = []
        runtime.Client.start_call = runtime.Client.call_ordered = None
        async with lock:
            waiters = [asyncio.create_task(note(order, number)) for number in range(300)]
            await turns()
            getattr(lock, "notify_all", int)()
            assert lock.locked() and not await lock.acquire(False) and not order
        await asyncio.gather(*waiters)
        assert order == list(range(300)) and not lock.locked()
        async with lock.within(5):
            pass
        await asyncio.wait_for(lock.acquire(), 60)
        await lock.release()
        async with type(lock)(name="x"):
            pass
        say(is_kept())
        os._exit(0)
    """
    run(kind, body).ends(says=("True",))


@both_kinds
def test_tasks_keep_their_order_when_line_closes(run, kind: str) -> None:
    """Newcomers run before the waiters have resumed, also after the keeping has ended."""
    body = """
        order = []
        async with lock:
            tasks = [asyncio.create_task(note(order, number)) for number in range(20)]
            await turns()
            tasks.append(asyncio.create_task(note(order, 20)))
            close()
            while lock._dthreading_impl.grants.kept is not None:
                time.sleep(0.001)
            for number in range(21, 30):
                await asyncio.sleep(0)
                tasks.append(asyncio.create_task(note(order, number)))
        await asyncio.gather(*tasks)
        assert order == list(range(30)), order
    """
    run(kind, body).ends()


@both_kinds
def test_loop_that_awaits_nothing_else_lets_other_tasks_run(run, kind: str) -> None:
    body = """
        async def block():
            async with lock:
                pass
        async def pair():
            await lock.acquire()
            lock.release()
        async def attempt():
            if await lock.acquire(False):
                lock.release()
        async def lets_others_run(use):
            other = asyncio.create_task(turns())
            for _ in range(100_000):
                await use()
                if other.done():
                    return is_kept()
        say(*[await lets_others_run(use) for use in (block, pair, attempt)])
        async with lock:
            say(await lets_others_run(attempt))
    """
    run(kind, body).ends(says=("True True True", "True"))


@both_kinds
def test_task_that_lets_others_run_keeps_its_place_and_can_be_cancelled(run, kind: str) -> None:
    body = """
        import contextlib
        from dthreading._client.locks import async_kept as _kept_lines
        time.sleep(2 * _kept_lines.GIVE_WAY_EVERY_S)
        keep_protocol.TRUST_S = _kept_lines.GIVE_WAY_EVERY_S = 0
        order = []
        await note(order, 0)
        later = asyncio.create_task(note(order, 2))
        await note(order, 1)
        await later
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(0):
                for _ in range(100):
                    await note([], 0)
                say("not cancelled")
        await assert_free()
        say(*order)
    """
    run(kind, body).ends(says=("0 1 2",))


@both_kinds
def test_cancelled_waiter_takes_nothing(run, kind: str) -> None:
    body = """
        for is_granted, is_closed in itertools.product([False, True], repeat=2):
            await keep()
            order = []
            await lock.acquire()
            first, second = [asyncio.create_task(note(order, number)) for number in range(2)]
            await turns()
            if is_granted:
                lock.release()
            if is_closed:
                close()
            first.cancel()
            await turns()
            if not is_granted:
                assert not order
                lock.release()
            await second
            assert first.cancelled() and order == [1]
            await assert_free()
    """
    run(kind, body).ends()


@both_kinds
def test_timeout_and_deadline_end_wait_in_line(run, kind: str) -> None:
    body = """
        async def too_late(seconds):
            try:
                with threading.deadline(seconds):
                    async with lock:
                        pass
            except threading.DeadlineExceeded:
                return True
        assert await too_late(0)
        await keep()
        async with lock:
            assert not await lock.acquire(timeout=0.01)
        await keep()
        async with lock:
            assert await asyncio.create_task(too_late(1))
        await assert_free()
    """
    run(kind, body).ends()


@both_kinds
@pytest.mark.parametrize("loop", ["is blocked", "has ended"])
def test_other_process_gets_it_without_the_loop(run, start: Programs, group: Group, kind: str, loop: str) -> None:
    wait = 'say("kept"); told()'
    keeper = run(kind, wait) if loop == "is blocked" else run(kind, "pass", f"asyncio.run(main()); {wait}")
    keeper.hears("kept")
    assert group.row("x")["kept"]
    start(f'say(threading.{kind}(name="x").acquire(False))', script="other").ends(says=("True",))
    keeper.tell()
    keeper.ends()


@both_kinds
def test_other_process_waits_for_holding_task(run, start: Programs, group: Group, kind: str) -> None:
    keeper = run(kind, 'async with lock:\n    say("held")\n    told()')
    keeper.hears("held")
    other = start(f'lock = threading.{kind}(name="x"); say(lock.acquire(False)); say(lock.acquire())', script="other")
    other.hears("False")
    group.until_waiting("x", 1)
    keeper.tell()
    other.ends(says=("True",))
    keeper.ends()


@both_kinds
def test_lost_session_cancels_block_and_fences_its_tasks(run, start: Programs, kind: str) -> None:
    body = """
        flag = asyncio.Event(name="flag")
        async def change_later(has_ended):
            await has_ended
            try:
                flag.set()
            except threading.LockLost:
                say("fenced")
        has_ended = asyncio.Future()
        try:
            async with lock:
                child = asyncio.create_task(change_later(has_ended))
                assert is_kept()
                say("held")
                os.kill(os.getpid(), signal.SIGSTOP)
                await asyncio.Future()
        except threading.LockLost:
            say("lost")
        has_ended.set_result(None)
        await child
        say(await lock.acquire(False), flag.is_set())
    """
    keeper = run(kind, body, DTHREADING_LEASE=3)
    keeper.hears("held")
    start(f'threading.{kind}(name="x").acquire(); say("mine"); told()', script="other").hears("mine")
    keeper.go_on()
    keeper.ends(says=("lost", "fenced", "False False"), complains=None)


def test_waiter_whose_grant_is_lost_asks_again(run, start: Programs, group: Group) -> None:
    body = """
        order = []
        await lock.acquire()
        waiter = asyncio.create_task(note(order, 0))
        await turns()
        lock.release()
        say("granted")
        os.kill(os.getpid(), signal.SIGSTOP)
        await waiter
        await assert_free()
    """
    keeper = run("Semaphore", body, DTHREADING_LEASE=3)
    keeper.hears("granted")
    other = start('with threading.Semaphore(name="x"): say("mine"); told()', script="other")
    other.hears("mine")
    keeper.go_on()
    group.until_waiting("x", 1)
    other.tell()
    keeper.ends(complains=None)


def test_hold_of_kept_lock_has_new_fence_and_ties_changes_to_its_session(run) -> None:
    body = """
        from dthreading._client.holds import caller_holds
        fences = []
        for _ in range(3):
            await keep()
            assert caller_holds.oldest_hold("") is None
            async with lock:
                assert caller_holds.oldest_hold("").session == runtime.client().session
                assert await asyncio.to_thread(caller_holds.oldest_hold, "") and is_kept()
                fences.append(lock.fence)
        assert fences == sorted(set(fences)) and lock.fence is None
    """
    run("Lock", body).ends()


@both_kinds
def test_forked_child_holds_nothing(run, kind: str) -> None:
    body = """
        async def try_in_child():
            say(await lock.acquire(False))
        order = []
        async with lock:
            waiter = asyncio.create_task(note(order, 0))
            await turns()
            if not os.fork():
                thread = threads.Thread(target=asyncio.run, args=(try_in_child(),))
                thread.start()
                thread.join()
                os._exit(0)
            os.wait()
            assert not order
        await waiter
        await assert_free()
    """
    run(kind, body).ends(says=("False",))


def test_condition_waits_on_kept_lock(run) -> None:
    body = """
        async def notify():
            async with lock:
                lock.notify()
        async with lock:
            notifier = asyncio.create_task(notify())
            await turns()
            assert is_kept()
            say(await lock.wait())
        await notifier
        await assert_free()
    """
    run("Condition", body).ends(says=("True",))


@both_kinds
def test_release_by_another_task_or_a_thread(run, kind: str) -> None:
    body = """
        async def release():
            lock.release()
        for_threads = getattr(threading, sys.argv[1])(name="x")
        for other in (lambda: asyncio.create_task(release()), lambda: asyncio.to_thread(for_threads.release)):
            await keep()
            await asyncio.create_task(lock.acquire())
            await other()
            await assert_free()
    """
    run(kind, body).ends()


def test_second_release_lets_no_two_tasks_in(run) -> None:
    body = """
        await lock.acquire()
        async def take():
            await lock.acquire()
        waiters = [asyncio.create_task(take()) for _ in range(2)]
        await turns()
        lock.release()
        await lock.release()
        await asyncio.wait(waiters, return_when=asyncio.FIRST_COMPLETED)
        assert not await lock.acquire(False)
        say(sum(waiter.done() for waiter in waiters))
    """
    run("Lock", body).ends(says=("1",))


@both_kinds
def test_grant_for_task_of_closed_loop_is_given_back(run, kind: str) -> None:
    body = """
        def abandon_waiters():
            loop = asyncio.new_event_loop()
            loop.set_exception_handler(lambda *_: None)
            waiters.extend(loop.create_task(note([], 0)) for _ in range(300))
            loop.run_until_complete(turns())
            loop.close()
        waiters = []
        async with lock:
            await asyncio.to_thread(abandon_waiters)
            assert is_kept()
        await assert_free()
    """
    run(kind, body).ends()


@pytest.mark.parametrize(("kind", "limit"), [("Lock", 1), ("Semaphore", 3)])
def test_loops_and_threads_stay_within_limit(run, kind: str, limit: int) -> None:
    """Tasks of three loops are cancelled and time out, while a thread sometimes takes it too."""
    body = f"""
        import contextlib, random
        kept_locks.IDLE_S = kept_locks.KeptLock._opening_s = kept_locks.KeptSemaphore._opening_s = 0.05
        kept_locks.USES_MAX = 8
        arguments = ({limit},) if sys.argv[1] == "Semaphore" else ()
        shared = type(lock)(*arguments, name="y")
        for_threads = getattr(threading, sys.argv[1])(*arguments, name="y")
        inside, seen = [], set()
        async def use():
            async with shared.within(0.001) if random.random() < 0.01 else shared:
                inside.append(None)
                try:
                    seen.add((len(inside) <= {limit}, is_kept(shared)))
                    await asyncio.sleep(0)
                finally:
                    inside.pop()
        async def work():
            for _ in range(150):
                with contextlib.suppress(TimeoutError, threading.Busy):
                    async with asyncio.timeout(0 if random.random() < 0.01 else None):
                        await use()
        async def workers():
            await asyncio.gather(work(), work())
        while (True, True) not in seen:
            loops = [threads.Thread(target=asyncio.run, args=(workers(),)) for _ in range(3)]
            [loop.start() for loop in loops]
            for _ in range(5):
                with for_threads:
                    inside.append(None)
                    seen.add((len(inside) <= {limit}, False))
                    inside.pop()
                time.sleep(0.01)
            [loop.join() for loop in loops]
        assert all(is_within for is_within, _ in seen)
        for _ in range({limit}):
            await shared.acquire()
        say(await shared.acquire(False))
    """
    run(kind, body).ends(says=("False",))


def test_several_permits_and_nested_blocks(run) -> None:
    body = """
        permits = asyncio.BoundedSemaphore(3, name="y")
        await keep(permits)
        async with permits, permits:
            assert is_kept(permits) and not await permits.acquire(False, n=2)
        await keep(permits)
        async with permits:
            permits.release()
            await permits.acquire()
        await keep(permits)
        await permits.acquire(), await permits.acquire()
        await permits.release(2)
        say(await permits.acquire(False, n=3), permits.locked())
    """
    run("Lock", body).ends(says=("True True",))


def test_subclass_sees_each_acquire_and_release(run) -> None:
    body = """
        calls = []
        class Counting(asyncio.Lock):
            async def acquire(self):
                calls.append("acquire")
                return await super().acquire()
            def release(self):
                calls.append("release")
                return super().release()
        counting = Counting(name="x")
        for _ in range(2):
            async with counting:
                pass
        say(*calls, is_kept())
    """
    run("Lock", body).ends(says=("acquire release acquire release True",))


def test_nothing_is_kept_beside_another_hold(run) -> None:
    run("Lock", 'async with asyncio.Lock(name="rare"):\n    say(is_kept())').ends(says=("False",))


@both_kinds
@pytest.mark.parametrize("use", ["lock", "lock.within(60)"])
def test_ctrl_c_at_any_place_leaves_it_free(run, kind: str, use: str) -> None:
    body = f"""
        import warnings
        from tests.dthreading.asyncio.test_await_interrupts import TaskInterrupt
        warnings.simplefilter("ignore")
        sys.unraisablehook = lambda _: None
        keep_protocol.TRUST_S = 1  # so that each trial has about the same places
        async def enter():
            async with {use}:
                pass
        enter.__code__ = enter.__code__.replace(co_filename=sys.modules[TaskInterrupt.__module__].__file__)
        for step in itertools.count(1):
            await keep()
            interrupt = TaskInterrupt(step)
            task = asyncio.create_task(interrupt.run(enter()))
            await task
            if interrupt.left > 0:
                break
            if not await lock.acquire(False):
                assert interrupt.is_unavoidable, interrupt
                from dthreading._client.locks import async_with as _blocks
                [block.close() for block in _blocks._blocks_of(lock._dthreading_impl)]
            await lock.release()
            await assert_free()
        say(step > 20)
    """
    run(kind, body, PYTHONPATH=ROOT).ends(says=("True",))
