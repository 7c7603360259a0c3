# SPDX-License-Identifier: Apache-2.0
"""Private objects in real processes, with and without a fork."""

from __future__ import annotations

from tests.system.programs import Group, Programs


def test_fork_with_private_locks_needs_no_group(group: Group, start: Programs) -> None:
    """A process of one thread has one at its fork, since CPython warns of others; then both sides share the locks."""
    program = start(
        """
        from dthreading._client.calls import runtime
        def main():
            free, used = threading.Lock(), threading.RLock()
            with used:
                pass
            told, end = os.pipe(), os.pipe()
            if not os.fork():
                os.close(end[1])
                with free, used:
                    os.write(told[1], b"x")
                    os.read(end[0], 1)
                os._exit(0)
            say(threading.active_count(), runtime._clients)
            os.read(told[0], 1)
            say(free.acquire(False), used.acquire(timeout=0.1), free.locked())
            os.close(end[1])
            say(free.acquire(), used.acquire())
        main()
    """,
        DTHREADING_NAMING="auto",
    )
    program.ends(says=("1 {}", "False False True", "True True"))


def test_unpicklable_queue_stays_with_parent_after_fork(group: Group, start: Programs) -> None:
    """The fork succeeds. What can be sent is shared with all that is in it."""
    program = start(
        """
        def main():
            kept, shared = queue.Queue(), queue.Queue()
            kept.put(lambda: "kept")
            shared.put("first")
            shared.put("second")
            shared.get()
            if not os.fork():
                shared.put("by the child")
                try:
                    kept.get(block=False)
                except TypeError as error:
                    say(error)
                os._exit(0)
            os.wait()
            say(kept.get()(), shared.get(), shared.get(), shared.unfinished_tasks)
        main()
    """,
        options=("-W", "ignore::DeprecationWarning"),
        DTHREADING_NAMING="auto",
    )
    assert "stayed with the process that forked this one: a function cannot be put" in program.hears()
    program.ends(says=("kept second by the child 3",), complains="could not be shared before a fork")


def test_forked_child_can_reinitialize_lock(group: Group, start: Programs) -> None:
    """What the standard library's forked children ask of their locks, whether anybody had used them or not."""
    program = start(
        """
        def main():
            locks = [threading.Lock(), threading.RLock(), threading.Lock()]
            locks[2].acquire()
            told = os.pipe()
            if not os.fork():
                os.read(told[0], 1)
                for lock in locks:
                    lock._at_fork_reinit()
                    assert lock.acquire(timeout=1) and lock.locked()
                    lock.release()
                os._exit(7)
            assert locks[0].acquire() and locks[1].acquire()
            os.write(told[1], b"x")
            say(os.waitstatus_to_exitcode(os.wait()[1]), *(lock.locked() for lock in locks))
        main()
    """,
        options=("-W", "ignore::DeprecationWarning"),
        DTHREADING_NAMING="auto",
    )
    program.ends(says=("7 True True True",))
