# SPDX-License-Identifier: Apache-2.0
"""Which job of a pool's thread a hold belongs to, if the lock is kept."""

from typing import TYPE_CHECKING

import pytest

from tests.system.primitives.test_kept_locks import keeping

if TYPE_CHECKING:
    from tests.system.programs import Programs


@pytest.mark.parametrize("make", ["Lock", "Semaphore"])
def test_kept_hold_belongs_to_the_job_that_acquired_it(start: Programs, make: str) -> None:
    program = start(
        keeping(f"""
        import sys
        from concurrent.futures import ThreadPoolExecutor
        from dthreading._client.process import stacks as pool_jobs, stacks, threads as thread_ids
        never_idle()
        lock, pool = threading.{make}(name="x"), ThreadPoolExecutor(1)
        def left_behind():
            thread = thread_ids.thread_token()
            return len(list(pool_jobs.left_behind(thread, stacks.frames_of(thread, sys._current_frames()))))
        def with_block():
            with lock:
                return left_behind()
        def with_calls():
            lock.acquire()
            try:
                return left_behind()
            finally:
                lock.release()
        hold_kept(lock)
        lock.release()
        say(*(pool.submit(job).result() for job in (with_block, with_calls, lock.acquire, left_behind)))
        """),
        DTHREADING_KEEP_LOCKS=1,
    )
    program.ends(says=("0 0 True 1",))
