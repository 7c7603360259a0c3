# SPDX-License-Identifier: Apache-2.0
"""Private data outlasts the process that made it while others need it, and ends with the last of them."""

import pytest

from tests.system.programs import Group, Programs


def sessions(group: Group) -> list[object]:
    return [one for one in group.cluster.leader().ask("sessions") if one["namespace"] == group.namespace]


DAEMON = """
    import pickle

    def main(is_moved):
        results = queue.Queue(private=True)
        results.put(0)
        if is_moved:
            pickle.dumps(results)
        reader, writer = os.pipe()
        if os.fork():
            os._exit(0)
        os.close(writer)
        os.read(reader, 1)
        for number in 1, 2:
            told()
            if not os.fork():
                results.put(number)
                os._exit(0)
            os.wait()
            say("put")
        told()
        say(results.get_many(5))
    main(sys.argv[1] == "True")
"""


@pytest.mark.parametrize("is_moved", [False, True])
def test_daemons_queue_keeps_the_items_of_one_worker_after_another(
    group: Group, start: Programs, is_moved: bool
) -> None:
    daemon = start(DAEMON, str(is_moved))
    daemon.process.wait()
    group.until(lambda: not sessions(group))
    for _ in range(2):
        daemon.tell()
        daemon.hears("put")
        group.until(lambda: len(sessions(group)) == is_moved)  # a fork attaches to what is in the group
    daemon.tell()
    daemon.hears("[0, 1, 2]")
    group.until(lambda: not group.rows())


@pytest.mark.parametrize("forks", [1, 2])
def test_daemon_that_closed_its_descriptors_keeps_private_objects(group: Group, start: Programs, forks: int) -> None:
    daemon = start(f"""
        def main():
            empty, filled = threading.Dict(private=True), threading.Dict(private=True)
            filled["key"] = len(empty)
            reader, writer = os.pipe()
            if child := os.fork():
                os.close(writer)
                os.read(reader, 1)
                if {forks} == 2:
                    os.waitpid(child, 0)
                sys.exit()
            if {forks} == 2 and os.fork():
                os._exit(0)
            os.closerange(writer + 1, 65536)
            os.closerange(3, writer + 1)
            told()
            say(empty.copy(), filled.copy())
        main()
    """)
    daemon.process.wait()
    group.until(lambda: not sessions(group))
    daemon.tell()
    daemon.hears("{} {'key': 0}")


@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_list_that_a_worker_makes_lasts_as_long_as_the_manager(group: Group, start: Programs, method: str) -> None:
    program = start(f"""
        import multiprocessing

        def work(manager, results):
            results["worker"] = manager.list([1])

        if __name__ == "__main__":
            manager = threading.Manager()
            results = manager.dict()
            worker = multiprocessing.get_context({method!r}).Process(target=work, args=(manager, results))
            worker.start()
            worker.join()
            say("joined")
            told()
            say(list(results["worker"]))
    """)
    program.hears("joined")
    group.until(lambda: len(sessions(group)) == 1)
    program.tell()
    program.ends(says=("[1]",))
    group.until(lambda: not group.rows())


def test_forked_child_finds_object_that_its_parent_has_dropped(start: Programs) -> None:
    program = start(
        """
        from dthreading._client.handles import lifetimes
        lifetimes.LINGER_S = 0

        def main():
            results, (reader, writer) = threading.List(private=True), os.pipe()
            results.append(1)
            if not os.fork():
                os.read(reader, 1)
                say(list(results))
                os._exit(0)
            del results
            threading.Lock(name="sends the detachment").locked()
            os.write(writer, b"!")
            os.wait()
        main()
    """,
    )
    program.ends(says=("[1]",))


def test_forked_child_is_told_that_a_used_object_has_ended(start: Programs) -> None:
    """An object that nobody has used, and a semaphore's free permits, are no data, and are made anew."""
    program = start(
        """
        def main():
            results, done = threading.List(private=True), threading.Event(private=True)
            unused, permits = threading.Event(private=True), threading.Semaphore(private=True)
            results.append(1), done.set(), permits.acquire()
            reader, writer = os.pipe()
            if not os.fork():
                os.read(reader, 1)
                for use in results.copy, done.is_set, unused.is_set, permits.acquire:
                    try:
                        say(use())
                    except threading.ObjectGone:
                        say("gone")
                os._exit(0)
            assert all(threading.delete(one.name) for one in (results, done, unused, permits))
            os.write(writer, b"!")
            os.wait()
        main()
    """,
    )
    program.ends(says=("gone", "gone", "False", "True"))
