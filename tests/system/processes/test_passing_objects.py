# SPDX-License-Identifier: Apache-2.0
"""Passing objects between processes (as arguments, by pickle, to executors), and their lifetime afterwards."""

import pytest

from tests.cluster import Cluster
from tests.system.programs import Group, Programs

QUIET = ("-W", "ignore::DeprecationWarning")
"""For the programs that have threads of their own when they fork, of which Python warns."""


NEVER = "600"
"""A lease that no test waits for."""

METHODS = ("fork", "spawn", "forkserver")


@pytest.mark.parametrize("method", METHODS)
def test_private_objects_work_as_process_arguments(group: Group, start: Programs, method: str) -> None:
    """A function creates private objects for one child, which is the most common pattern."""
    program = start(
        f"""
        import multiprocessing
        def work(lock, items, answers, condition, event, barrier, semaphore):
            event.wait()
            with lock, semaphore:
                answers.put(sum(items.get() for _ in range(10)))
                for _ in range(10):
                    items.task_done()
            with condition:
                condition.notify()
            barrier.wait()
        def main():
            lock, items, answers = threading.Lock(), queue.Queue(), queue.PriorityQueue()
            condition, event = threading.Condition(threading.Lock()), threading.Event()
            barrier, semaphore = threading.Barrier(2), threading.BoundedSemaphore(1)
            arguments = (lock, items, answers, condition, event, barrier, semaphore)
            with condition:
                child = multiprocessing.get_context({method!r}).Process(target=work, args=arguments)
                child.start()
                for number in range(10):
                    items.put(number)
                event.set()
                assert condition.wait()
            items.join()
            barrier.wait()
            say(answers.get())
            child.join()
            assert child.exitcode == 0, child.exitcode
        if __name__ == "__main__":
            main()
    """,
        DTHREADING_NAMING="auto",
        DTHREADING_LEASE=NEVER,
    )
    program.ends(says=("45",))
    group.until(lambda: not group.rows())  # all sessions have ended, including the child's, long before their leases


@pytest.mark.parametrize("method", METHODS)
def test_private_object_outlives_creators_proxy(group: Group, start: Programs, method: str) -> None:
    """With `Process(args=(Queue(),))` no proxy exists while the child starts, but the items must survive."""
    program = start(
        f"""
        import gc, multiprocessing
        def work(items, sure):
            say(items.get(timeout=20))
            sure.set()
        def child(context):
            items, sure = queue.Queue(), threading.Event()
            items.put("kept")
            process = context.Process(target=work, args=(items, sure))
            process.start()
            return process
        if __name__ == "__main__":
            process = child(multiprocessing.get_context({method!r}))
            gc.collect()
            process.join()
            assert process.exitcode == 0
    """,
        DTHREADING_NAMING="auto",
    )
    program.ends(says=("kept",))


def test_forked_child_can_use_object_after_parent_drops_proxy(group: Group, start: Programs) -> None:
    """The parent drops its proxy before the child has run at all.

    The child must still find the queue's items, also in an object that the parent received by pickle.
    """
    program = start(
        """
        import gc, pickle
        def main():
            items, given = queue.Queue(), pickle.loads(pickle.dumps(queue.Queue()))
            items.put("kept")
            given.put("kept as well")
            reading, writing = os.pipe()
            child = os.fork()
            if not child:
                os.read(reading, 1)
                say(items.get(timeout=20), given.get(timeout=20))
                return
            del items, given
            gc.collect()
            for _ in range(3):
                threading.Lock().locked()  # attached: what was let go of is said with it
            os.write(writing, b"!")
            assert os.waitpid(child, 0)[1] == 0
        main()
    """,
        DTHREADING_NAMING="auto",
    )
    program.ends(says=("kept kept as well",))


def test_proxy_in_queue_item_outlives_senders_proxy(group: Group, start: Programs) -> None:
    """The sender's own proxy is gone by the time the item is read."""
    program = start(
        """
        import gc, pickle
        letters = queue.Queue(name="letters")
        def send():
            answer = queue.Queue()
            letters.put(("question", answer))
            return None
        send()
        gc.collect()
        say("sent")
        told()
    """,
        script="sender",
        DTHREADING_NAMING="auto",
    )
    program.hears("sent")
    other = start(
        """
        question, answer = queue.Queue(name="letters").get()
        answer.put(question)
        say(answer.get())
    """,
        script="other",
    )
    other.ends(says=("question",))
    program.tell()
    program.ends()


def test_configure_under_main_guard_reaches_children(group: Group, start: Programs) -> None:
    """This holds even if a library has already started the fork server."""
    servers, secret = group.cluster.servers, str(group.cluster.secret_file)
    program = start(
        f"""
        import multiprocessing, concurrent.futures
        lock = threading.Lock()
        items = queue.Queue()
        def work(number):
            with lock:
                items.put(number)
            return threading.configure() or lock.name
        if __name__ == "__main__":
            early = multiprocessing.get_context("forkserver").Process(target=sum, args=([],))
            early.start()
            early.join()
            threading.configure(servers={servers!r}, secret={secret!r}, namespace={group.namespace!r}, lease=20)
            for method in {METHODS!r}:
                context = multiprocessing.get_context(method)
                child = context.Process(target=work, args=(method,))
                child.start()
                child.join()
                assert child.exitcode == 0, (method, child.exitcode)
                say(items.get())
            with concurrent.futures.ProcessPoolExecutor(2, mp_context=multiprocessing.get_context("spawn")) as pool:
                assert set(pool.map(work, range(6))) == {{lock.name}}
            assert sorted(items.get() for _ in range(6)) == list(range(6))
            say("done")
    """,
        options=QUIET,
        DTHREADING_SERVERS=None,
        DTHREADING_SECRET_FILE=None,
        DTHREADING_NAMESPACE=None,
    )
    program.ends(says=(*METHODS, "done"))


def test_process_pools_share_objects_passed_as_arguments(group: Group, start: Programs) -> None:
    program = start(
        """
        from concurrent.futures import ProcessPoolExecutor
        def add(lock, path):
            with lock:
                with open(path) as file: number = int(file.read())
                with open(path, "w") as file: file.write(str(number + 1))
        def main():
            lock = threading.Lock()
            with open("number", "w") as file: file.write("0")
            with ProcessPoolExecutor(3) as pool:
                for future in [pool.submit(add, lock, "number") for _ in range(30)]:
                    future.result()
            say(open("number").read())
        if __name__ == "__main__":
            main()
    """,
        options=(*QUIET, "-W", "ignore::ResourceWarning"),
        DTHREADING_NAMING="auto",
    )
    program.ends(says=("30",))


def test_shared_objects_survive_killed_or_interrupted_child(group: Group, start: Programs) -> None:
    """The cases are multiprocessing's terminate(), and a Ctrl-C to the whole process group."""
    program = start(
        """
        import multiprocessing
        def hold(lock, ready):
            with lock:
                ready.set()
                time.sleep(600)
        def main():
            for end in ("terminate", "kill"):
                lock, ready = threading.Lock(), threading.Event()
                child = multiprocessing.get_context("spawn").Process(target=hold, args=(lock, ready))
                child.start()
                ready.wait()
                getattr(child, end)()
                child.join()
                with lock:
                    say("passed on")
            lock, ready = threading.Lock(), threading.Event()
            child = multiprocessing.get_context("spawn").Process(target=hold, args=(lock, ready))
            child.start()
            ready.wait()
            try:
                os.killpg(0, signal.SIGINT)
                child.join()
            except KeyboardInterrupt:
                child.join()
                with lock:
                    say("interrupted")
        if __name__ == "__main__":
            main()
    """,
        DTHREADING_NAMING="auto",
    )
    program.ends(says=("passed on", "passed on", "interrupted"), complains="KeyboardInterrupt")


def test_copies_refer_to_same_object(group: Group, start: Programs) -> None:
    program = start(
        """
        import copy, pickle
        for make in (threading.Lock, threading.RLock, threading.Condition, threading.Event, queue.Queue,
                     queue.PriorityQueue, queue.SimpleQueue, lambda: threading.Semaphore(2),
                     lambda: threading.Barrier(2), lambda: queue.LifoQueue(3)):
            one = make()
            for other in (copy.copy(one), copy.deepcopy(one), pickle.loads(pickle.dumps(one))):
                assert type(other) is type(one)
                assert other.name == one.name
        lock = threading.Lock()
        with copy.copy(lock):
            assert lock.locked()
            assert lock.fence
        items = queue.Queue(3)
        pickle.dumps(items)
        copy.deepcopy({"in": items})["in"].put(1)
        assert items.get() == 1 and copy.copy(items).maxsize == 3
        items.maxsize = 5
        assert copy.copy(items).maxsize == 5
        say("same")
    """,
        DTHREADING_NAMING="auto",
    )
    program.ends(says=("same",))


def test_pickle_from_other_group_is_refused(group: Group, start: Programs) -> None:
    with Cluster(1, memory=True) as other:
        maker = start(
            """
            import pickle
            lock = threading.Lock(name="x")
            with open("lock.pickle", "wb") as file: pickle.dump(lock, file)
        """,
            script="maker",
            **{name: value for name, value in other.client_environment().items() if name[0] == "D"},
        )
        maker.ends()
        finder = start(
            """
            import pickle
            try:
                with open("lock.pickle", "rb") as file: pickle.load(file)
            except threading.WrongGroup as error:
                say(error)
        """,
            script="finder",
        )
        said = finder.hears()
        assert "Lock 'x' belongs to the group" in said
        assert other.servers in said
        assert "and this process is bound to the group" in said
        finder.ends()


def test_private_object_is_not_recreated_after_users_exit(group: Group, start: Programs) -> None:
    """Recreating it under its name would make two processes believe that they share an object when they do not."""
    maker = start(
        """
        import pickle
        def make():
            items = queue.Queue()
            items.put("lost")
            with open("items.pickle", "wb") as file: pickle.dump(items, file)
        make()
    """,
        script="maker",
        DTHREADING_NAMING="auto",
    )
    maker.ends()
    group.until(lambda: not group.rows())
    finder = start(
        """
        import pickle
        from dthreading.errors import ObjectGone
        with open("items.pickle", "rb") as file: items = pickle.load(file)
        try:
            items.qsize()
        except ObjectGone as error:
            say(error)
    """,
        script="finder",
    )
    said = finder.hears()
    assert said.startswith("Queue 'maker:")
    assert said.endswith("has ended with the last session that used it")
    finder.ends()


def test_subprocess_child_shares_objects_with_parent(group: Group, start: Programs) -> None:
    """The cases are a different program in the same environment, and a child that outlives its parent."""
    program = start("""
        import subprocess
        lock = threading.Lock(name="x")
        lock.acquire()
        code = ("import dthreading; lock = dthreading.Lock(name='x'); import os;"
                "os.write(1, b'starts\\\\n'); lock.acquire(); os.write(1, b'granted\\\\n'); lock.release()")
        child = subprocess.Popen([sys.executable, "-c", code])
        told()
    """)
    program.hears("starts")
    group.until_waiting("x", 1)
    program.tell()
    program.hears("granted")
    program.ends()
