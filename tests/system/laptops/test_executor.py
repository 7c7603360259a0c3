# SPDX-License-Identifier: Apache-2.0
"""The executor, whose processes are ended in another way on each system."""

import psutil

from tests.system.laptops.laptop import is_running
from tests.system.programs import until

JOBS = """
    import subprocess

    def hang_once():
        if not os.path.exists("hung"):
            os.mkdir("hung")
            child = subprocess.Popen([sys.executable, "-c", "import time; time.sleep(600)"])
            print(os.getpid(), child.pid, "hanging")
            child.wait()
        return "second attempt"
"""


def test_own_workers_survive_crash_and_time_limit(laptop):
    program = """
        from dthreading.futures import Executor
        if __name__ == "__main__":
            with Executor(1, name="pool") as pool, Executor(1, time_limit=0.5) as limited:
                for future in [pool.submit(os._exit, 1), limited.submit(time.sleep, 600)]:
                    print(type(future.exception()).__name__)
                print(sum(pool.map(abs, range(1000))))
    """
    assert laptop.run(program).split()[-3:] == ["WorkerDied", "TimeLimitExceeded", "499500"]


def test_call_ends_with_killed_worker_and_runs_again(laptop):
    laptop.write(JOBS, "jobs.py")
    program = """
        import jobs
        from dthreading.futures import Executor
        with Executor(0, name="pool") as pool:
            print(pool.submit(jobs.hang_once).result())
    """
    submitter = laptop.start(laptop.write(program))
    first = laptop.command("worker", "pool")
    first.wait_for("hanging")
    *_, runner, child = first.output.partition("hanging")[0].split()
    processes = [psutil.Process(int(pid)) for pid in (runner, child)]
    first.kill()
    until(lambda: not any(map(is_running, processes)))
    laptop.command("worker", "pool")
    assert submitter.finish().endswith("second attempt")


def test_own_workers_leave_calls_of_other_executor_alone(laptop):
    program = """
        from dthreading.futures import Executor
        if __name__ == "__main__":
            with Executor(1, name="pool") as one, Executor(1, name="pool") as other:
                rounds = {tuple(pool.submit(os.getpid).result() for pool in (one, one, other)) for _ in range(5)}
                ((first, second, third),) = rounds
                sleeping = one.submit(time.sleep, 600)
                one.kill_workers()
            print(first == second != third, sleeping.done())
    """
    assert laptop.run(program).split()[-2:] == ["True", "True"]
