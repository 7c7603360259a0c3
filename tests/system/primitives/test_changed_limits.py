# SPDX-License-Identifier: Apache-2.0
"""`dthreading resize`, and edited limits, with real processes."""

from tests.system.programs import Programs

COMMAND = """
    import subprocess, sys

    def resize(*words):
        done = subprocess.run([sys.executable, "-m", "dthreading", "resize", *words], capture_output=True, text=True)
        return done.returncode, done.stdout + done.stderr
"""


def test_command_resizes_semaphore_queue_and_rate_limiter(start: Programs) -> None:
    program = start(
        COMMAND
        + """
    from dthreading.objects import named
    from dthreading.objects.ready import RateLimiter
    permits, jobs, rate = threading.Semaphore(1, name="s"), queue.Queue(1, name="q"), named("r", RateLimiter, 1, 600)
    lock = threading.Lock(name="l")
    permits.acquire(), jobs.put(1), rate.take(), lock.acquire()
    for name in "sqr":
        code, said = resize(name, "2")
        assert code == 0 and said.endswith("to 2\\n"), said
    threading.Semaphore(2, name="s").acquire(), queue.Queue(2, name="q").put(2)
    named("r", RateLimiter, 2, 600).take()
    say(permits.acquire(False), jobs.maxsize)
    code, said = resize("l", "2")
    say(code, "has no limit" in said)
    lock.release(), permits.release(2)
    """
    )
    program.ends(says=("False 2", "2 True"))
