# SPDX-License-Identifier: Apache-2.0
"""Who may release a named permit among real processes, and what their exit does to a private one."""

import pytest

from tests.system.programs import Programs

pytestmark = pytest.mark.usefixtures("group")

FAMILY = """
    import multiprocessing
    import dthreading.asyncio as asyncio

    def release(_):
        try:
            {module}.Semaphore(2, name="slots").release()
        except ValueError as error:
            return "owned=False" in str(error) and "refused"
        return "released"

    if __name__ == "__main__":
        slots = threading.Semaphore(2, name="slots")
        with multiprocessing.get_context("{method}").Pool(1) as pool:
            say(pool.apply(release, [0]))
            slots.acquire()
            say(*pool.map(release, [0, 0]))
        say(slots._value)
"""


@pytest.mark.parametrize(("method", "module"), [("fork", "threading"), ("fork", "asyncio"), ("spawn", "threading")])
def test_child_releases_only_what_its_parent_holds(start: Programs, method: str, module: str) -> None:
    holder = start("threading.Semaphore(2, name='slots').acquire(); say('holding'); input()")
    assert holder.hears() == "holding"
    start(FAMILY.format(method=method, module=module)).ends(says=("refused", "released refused", "1"))


PRODUCER = """
    import multiprocessing, os, signal, time

    def produce(spaces):
        {work}

    def main():
        spaces = threading.Semaphore(2)
        producer = multiprocessing.get_context("fork").Process(target=produce, args=[spaces])
        producer.start()
        producer.join()
        say(spaces.acquire(timeout=60), spaces.acquire(timeout={seconds}))

    main()
"""

WORK = {
    "exits": "spaces.acquire()",
    "exits before its child": "spaces.acquire(); os.fork() or (time.sleep(1), os._exit(0))",
    "dies": "spaces.acquire(); os.kill(os.getpid(), signal.SIGKILL)",
}


@pytest.mark.parametrize("end", WORK)
def test_private_permit_returns_only_if_its_process_dies(start: Programs, end: str) -> None:
    dies = end == "dies"
    start(PRODUCER.format(work=WORK[end], seconds=60 if dies else 1)).ends(says=(f"True {dies}",), complains=None)
