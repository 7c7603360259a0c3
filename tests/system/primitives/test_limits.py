# SPDX-License-Identifier: Apache-2.0
"""Client behaviour at a group's limits: the number of sessions, and large queue items."""

from pathlib import Path

from tests.system.programs import Group, Programs, temporary_home, unconfigured_environment

SMALL = "from dthreading.wire import limits; limits.SESSIONS_MAX = 1; from replicas.cli import main; main()"


def test_session_over_limit_is_refused_until_there_is_room(tmp_path: Path) -> None:
    with temporary_home() as home, Programs(unconfigured_environment(home), tmp_path) as start:
        address = f"unix:{home}/socket"
        start.run(["-c", SMALL, "--memory", "--listen", address]).hears()
        start.environment["DTHREADING_SERVERS"] = address
        first = start("say(threading.Lock(name='a').acquire())\ntold()", script="first")
        first.hears("True")
        second = start("""
            while True:
                try:
                    say(threading.Lock(name="b").acquire())
                    break
                except threading.LimitExceeded as error:
                    say("sessions_max" in str(error) and "refused")
                    told()
        """)
        second.hears("refused")
        first.tell()
        first.ends()
        second.tell()
        while (said := second.hears()) == "refused":  # the end of the first session may not be in the log yet
            second.tell()
        assert said == "True"


def test_deletion_without_room_for_a_session_logs_nothing(tmp_path: Path) -> None:
    with temporary_home() as home, Programs(unconfigured_environment(home), tmp_path) as start:
        address = f"unix:{home}/socket"
        start.run(["-c", SMALL, "--memory", "--listen", address]).hears()
        start.environment["DTHREADING_SERVERS"] = address
        start("queue.Queue(name='jobs').put(1)\nsay('open')\ntold()", script="first").hears("open")
        janitor = start("""
            import logging
            from dthreading._client.transport import session_events
            session_events.LONG_S = 0  # so that the time without a session counts as an outage at once
            logging.basicConfig()
            say(threading.delete("jobs"))
            say(threading.delete("jobs"))
        """)
        janitor.ends(says=("True", "False"))


LARGE = """
    import random
    image = random.Random(1).randbytes(9_000_000)
"""


def test_large_item_keeps_order_among_small_items(start: Programs) -> None:
    """It also outlives its putter, even if the queue was shared with the item already in it."""
    putter = """
    import copy
    def private():
        line = queue.SimpleQueue()
        line.put(image)
        say(copy.copy(line).get() == image)
    private()
    ordered = queue.PriorityQueue(name="ordered")
    for level in (2, 1):
        ordered.put((level, image * 2))
    say(ordered.get() == (1, image * 2))
    line = queue.Queue(name="images")
    for item in ("before", {"image": image}, "after"):
        line.put(item)
    """
    start(LARGE + putter, DTHREADING_NAMING="auto").ends(says=("True", "True"))
    getter = """
    line = queue.Queue(name="images")
    say(line.get(), line.get() == {"image": image}, line.get())
    """
    start(LARGE + getter).ends(says=("before True after",))


def test_failed_put_or_get_leaves_no_partial_large_item(group: Group, start: Programs) -> None:
    """The cases are a put that finds no room, and a get that is interrupted after the last part."""
    program = """
    import contextlib
    from dthreading._client.queues import gets as queue_gets
    line = queue.Queue(1, name="images")
    line.put(image)
    try:
        line.put_nowait(image)
    except queue.Full:
        say("full")
    confirm = queue_gets.confirm
    def interrupted(*_):
        queue_gets.confirm = confirm
        signal.raise_signal(signal.SIGINT)
    queue_gets.confirm = interrupted
    with contextlib.suppress(KeyboardInterrupt):
        line.get()
    say(line.get_nowait() == image)
    line.task_done()
    say(line.unfinished_tasks)
    told()
    """
    start(LARGE + program).hears("full", "True", "0")
    assert not group.row("images")["holders"]


def test_asyncio_large_item_transfer_can_be_cancelled(start: Programs) -> None:
    program = """
    import dthreading.asyncio as asyncio
    async def main():
        line = asyncio.Queue(name="images")
        await line.put(image)
        line.put_nowait(image)
        getter = asyncio.create_task(line.get())
        while line.qsize() == 2:
            await asyncio.sleep(0)
        getter.cancel()
        say(line.get_nowait() == image, await line.get() == image, line.qsize())
    asyncio.run(main())
    """
    start(LARGE + program).ends(says=("True True 0",))


def test_embedded_group_accepts_large_item(tmp_path: Path) -> None:
    with temporary_home() as home, Programs(unconfigured_environment(home), tmp_path) as start:
        program = "    line = queue.Queue(name='images')\n    line.put(image)\n    say(line.get() == image)\n"
        start(LARGE + program).ends(says=("True",))
