# SPDX-License-Identifier: Apache-2.0
"""`task()`, batches and bad items with real processes."""

import pytest

from tests.system.programs import Programs

QUIET = ("-W", "ignore::DeprecationWarning")


def test_item_that_kills_its_workers_fails(start: Programs) -> None:
    program = """
    jobs = queue.Queue(name="jobs", max_deliveries=2)
    jobs.put_many(["bad", "good"])
    for _ in range(3):
        if not os.fork():
            with jobs.task() as job:
                if job == "bad":
                    os._exit(1)
            os._exit(0)
        os.wait()
        while jobs.qsize() != jobs.unfinished_tasks:  # until the worker's session has ended
            pass
    jobs.join()
    say(jobs.failed.get_many(9))
    """
    start(program, options=QUIET, DTHREADING_LEASE="2").ends(says=("['bad']",))


@pytest.mark.parametrize("leave", ["os._exit(0)", "os.execv('/bin/sh', ['sh', '-c', ':'])"])
@pytest.mark.parametrize("work", ["with jobs.task(): use_lock()", "jobs.get(); use_lock(); jobs.task_done()"])
def test_finished_item_stays_done_after_abrupt_exit(start: Programs, work: str, leave: str) -> None:
    """The lock's release is answered twice, and closing with an unread answer makes the kernel drop unsent data."""
    program = f"""
    jobs, lock = queue.Queue(name="jobs", redeliver=True), threading.Lock(name="results")
    def use_lock():
        for _ in range(3):
            with lock:
                pass
    for number in range(3):
        jobs.put(number)
        if not os.fork():
            {work}
            {leave}
        os.wait()
        jobs.join()
    say(jobs.qsize())
    """
    start(program, options=QUIET).ends(says=("0",))


def test_child_that_leaves_inherited_block_changes_nothing(start: Programs) -> None:
    program = """
    jobs = queue.Queue(name="jobs")
    jobs.put(1)
    with jobs.task():
        if not os.fork():
            sys.exit()
        os.wait()
        say(jobs.qsize(), jobs.unfinished_tasks)
    say(jobs.qsize(), jobs.unfinished_tasks)
    """
    start(program, options=QUIET).ends(says=("0 1", "0 0"))


@pytest.mark.deep
def test_put_many_counts_long_priorities_in_size_of_batch(start: Programs) -> None:
    program = """
    jobs = queue.PriorityQueue(name="jobs", key=lambda number: (-number, "x" * 5000))
    jobs.put_many(range(5000))
    say(jobs.qsize(), jobs.get_many(3))
    """
    start(program).ends(says=("5000 [4999, 4998, 4997]",))


@pytest.mark.parametrize("is_child", [True, False], ids=["multiprocessing", "script"])
@pytest.mark.parametrize(("ending", "left"), [("raise", 1), ("pass", 0)])
def test_job_of_a_process_goes_back_only_if_ctrl_c_ends_it(
    start: Programs, is_child: bool, ending: str, left: int
) -> None:
    """A child of multiprocessing catches the interrupt in order to print it, and a script does not."""
    program = f"""
    import multiprocessing, subprocess, time
    jobs = queue.Queue(name="jobs", redeliver=True)
    def work():
        try:
            jobs.get()
            try:
                raise KeyboardInterrupt
            finally:
                jobs.task_done()
        except KeyboardInterrupt:
            time.sleep(0.2)  # a cleanup, during which nothing may be decided
            {ending}
    if sys.argv[1:] == ["work"]:
        work()
    elif __name__ == "__main__":
        jobs.put("job")
        if {is_child}:
            worker = multiprocessing.get_context("fork").Process(target=work)
            worker.start()
            worker.join()
        else:
            subprocess.run([sys.executable, __file__, "work"])
        while jobs.qsize() != jobs.unfinished_tasks:
            pass
        say(jobs.qsize())
    """
    start(program, options=QUIET).ends(says=(str(left),), complains=None)
