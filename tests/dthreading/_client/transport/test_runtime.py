# SPDX-License-Identifier: Apache-2.0
"""The process around the client: Ctrl-C, fork, exit, children. Each in a process of its own, against a fake group."""

import signal
from pathlib import Path
from typing import Any

import pytest
from client_fake import Fake

from dthreading._client.settings.config import Settings
from dthreading._client.transport import runtime
from dthreading.wire.messages import CloseAtEnd, Open, Withdraw
from tests.call_helpers import until


def sessions(fake: Fake) -> list[int]:
    return list(fake.state.sessions)


# --- Ctrl-C ---


def test_ctrl_c_ends_acquire_without_leaking_lock(fake: Fake, run: Any) -> None:
    fake.state.lock("orders").holder = (1, 1, 1)
    program = run("""
        lock = target()
        try:
            say("waiting")
            call(lock, "acquire", (True, 1), ACQUIRE)
        except KeyboardInterrupt:
            say("interrupted")
        say(call(lock, "acquire", (True, 1), ACQUIRE).value)
    """)
    assert program.read_line() == "waiting"
    until(lambda: fake.state.things["orders"].waiting)
    program.send_signal(signal.SIGINT)
    assert program.read_line() == "interrupted"
    until(lambda: any(isinstance(one, Withdraw) and one.undo for one in list(fake.state.heard)))
    until(lambda: len(fake.state.things["orders"].waiting) == 1)
    fake.do(lambda: fake.state.hand_over(fake.state.things["orders"]))
    program.ends(says="1")


def test_ctrl_c_works_while_no_server_answers(fake: Fake, run: Any) -> None:
    fake.silent = True
    program = run("""
        say("waiting")
        call(target(), "acquire", (True, 1), ACQUIRE)
    """)
    assert program.read_line() == "waiting"
    until(lambda: fake.connections)
    program.send_signal(signal.SIGINT)
    program.ends(-signal.SIGINT, complains="KeyboardInterrupt")


def test_ctrl_c_in_condition_wait_raises_after_reacquire(fake: Fake, run: Any) -> None:
    """The caller's `with` is about to release the lock: it must hold it, and know the new fence."""
    program = run("""
        kept = []
        lock = target()
        call(lock, "acquire", (True, 1), ACQUIRE)
        try:
            say("waiting")
            call(lock, "wait", (1, None), WAIT_CONDITION, on_answer=kept.append)
        except KeyboardInterrupt:
            say("interrupted", kept)
    """)
    assert program.read_line() == "waiting"
    until(lambda: any(getattr(one, "operation", "") == "wait" for one in list(fake.state.heard)))
    program.send_signal(signal.SIGINT)
    until(lambda: any(isinstance(one, Withdraw) and not one.undo for one in list(fake.state.heard)))
    assert program.read_line() == f"interrupted [Answer(value=False, session={sessions(fake)[0]})]"
    program.ends()


def test_repeated_interrupts_never_leak_lock(fake: Fake, run: Any) -> None:
    """A signal handler raises many times, at random places. No lock stays held without its holder knowing."""
    program = run("""
        import random
        class Interrupt(Exception): pass
        def raise_interrupt(*_): raise Interrupt
        lock = target()
        client = runtime.client()
        client.call(lock, "echo", (), READ)
        signal.signal(signal.SIGALRM, raise_interrupt)
        interrupts = held = 0
        rng, seconds = random.Random(7), 0.0006
        for _ in range(400):
            answer = None
            try:
                signal.setitimer(signal.ITIMER_REAL, rng.uniform(0.05, 1) * seconds)
                answer = client.call(lock, "acquire", (False, 1), TRY_ACQUIRE)  # a plain call: signals wait for its end
                signal.setitimer(signal.ITIMER_REAL, 0)
            except Interrupt:
                signal.setitimer(signal.ITIMER_REAL, 0)
                interrupts += 1
            seconds *= 1.1 if answer is None else 0.7  # so that most calls are interrupted, at any speed
            if answer is not None and answer.value is not False:
                held += 1
                call(lock, "release", (answer.value,), RELEASE)
        signal.signal(signal.SIGALRM, signal.SIG_IGN)
        signal.setitimer(signal.ITIMER_REAL, 0)
        answer = call(lock, "acquire", (True, 1), ACQUIRE, 10)
        say("free" if answer.value else "leaked", interrupts > 0, held > 0)
    """)
    program.ends(says="free True True")


# --- fork ---


def test_forked_child_has_own_session_and_no_locks(fake: Fake, run: Any) -> None:
    program = run(
        """
        lock = target()
        held = call(lock, "acquire", (True, 1), ACQUIRE)
        token = runtime.thread_token()
        assert runtime.client().holds_are_valid(held.session)
        child = os.fork()
        if child == 0:
            assert runtime.thread_token() != token
            assert not runtime.client().holds_are_valid(held.session)
            assert call(lock, "acquire", (False, 1), TRY_ACQUIRE).value is False
            assert runtime.client().session != held.session
            say("child")
            os._exit(0)
        assert os.waitpid(child, 0)[1] == 0
        assert call(lock, "echo", (1,), READ).value == (1,)
        assert runtime.client().holds_are_valid(held.session)
        say("parent")
    """,
        "-W",
        "ignore::DeprecationWarning",
    )
    assert program.read_line() == "child"
    assert program.read_line() == "parent"
    program.ends()
    assert len([one for one in fake.state.heard if isinstance(one, Open)]) == 2


def test_interrupt_in_fork_hook_leaves_connection_to_parent(fake: Fake, run: Any) -> None:
    """Ctrl-C reaches the child too, and the interpreter discards errors of fork hooks. The child must still not use its
    parent's client and session.
    """
    program = run(
        """
        lock = target()
        call(lock, "echo", (1,), READ)
        parents = runtime.client().session
        renumber = runtime.renumber
        def raise_interrupt():
            runtime.renumber = renumber
            raise KeyboardInterrupt
        runtime.renumber = raise_interrupt
        sys.unraisablehook = lambda ignored: say(ignored.exc_type.__name__)
        child = os.fork()
        if child == 0:
            assert call(lock, "echo", (2,), READ).value == (2,)
            os._exit(int(runtime.client().session == parents))
        assert os.waitpid(child, 0)[1] == 0
        assert call(lock, "echo", (3,), READ).value == (3,)
        say("parent")
    """,
        "-W",
        "ignore::DeprecationWarning",
    )
    assert program.read_line() == "KeyboardInterrupt"
    program.ends(says="parent")


def test_fork_during_concurrent_calls_does_not_deadlock(fake: Fake, run: Any) -> None:
    program = run(
        """
        lock = target()
        runtime.client  # if all imports are lazy, a fork must not interrupt this one
        stop = threading.Event()
        def busy():
            while not stop.is_set():
                call(lock, "echo", (b"x" * 1000,), READ)
        threads = [threading.Thread(target=busy) for _ in range(4)]
        for thread in threads: thread.start()
        for _ in range(10):
            child = os.fork()
            if child == 0:
                os._exit(0 if call(lock, "echo", (1,), READ).value == (1,) else 1)
            assert os.waitpid(child, 0)[1] == 0
        stop.set()
        for thread in threads: thread.join()
        say("done")
    """,
        "-W",
        "ignore::DeprecationWarning",
    )
    program.ends(says="done")


# --- signals and descriptors ---


def test_replica_disconnect_does_not_raise_sigpipe(fake: Fake, run: Any) -> None:
    """Command-line tools leave SIGPIPE at its default, and a closed connection to the group must not kill them."""
    program = run("""
        import socket
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)
        lock = target()
        call(lock, "echo", (), READ)
        for _ in range(3):
            link = runtime.client()._service.dialer.link
            link.socket.shutdown(socket.SHUT_WR)  # as if the other end had reset it
            assert call(lock, "echo", (1,), READ).value == (1,)
        say("alive")
    """)
    program.ends(says="alive")


# --- exit ---


def test_first_call_recovers_from_descriptor_exhaustion(fake: Fake, run: Any) -> None:
    """If the service thread died of that error, all later calls would wait for ever."""
    program = run("""
        import resource
        resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64))
        taken = []
        try:
            while True:
                taken.append(os.open(os.devnull, os.O_RDONLY))
        except OSError:
            pass
        caller = threading.Thread(target=lambda: say(call(target(), "acquire", (True, 1), ACQUIRE).value), daemon=True)
        caller.start()
        dialer = runtime.client()._service.dialer
        for _ in range(5000):
            if dialer.last_error is not None:
                break
            time.sleep(0.001)
        say(dialer.last_error)
        for descriptor in taken:
            os.close(descriptor)
        caller.join(20)
    """)
    assert "Too many open files" in program.read_line()
    program.ends(says="1", complains="the client's thread cannot begin: Too many open files")


def test_process_exit_ends_session(fake: Fake, run: Any) -> None:
    program = run("""
        call(target(), "acquire", (True, 1), ACQUIRE)
    """)
    program.ends()
    until(lambda: not sessions(fake))
    assert fake.state.things["orders"].holder is None


def test_locks_stay_held_while_daemon_threads_run(fake: Fake, run: Any) -> None:
    """The session ends with the connection, which the system closes when no thread of the process runs any more."""
    program = run("""
        lock = target()
        call(lock, "acquire", (True, 1), ACQUIRE)
        def late():
            time.sleep(0.05)
            assert call(lock, "acquire", (False, 1), TRY_ACQUIRE).value is False
            say("still held")
        atexit._clear  # the client's own handler is registered before this one, and so runs after it
        atexit.unregister(runtime._at_exit)
        atexit.register(late)
        atexit.register(runtime._at_exit)
    """)
    program.ends(says="still held")
    until(lambda: not sessions(fake))
    assert any(isinstance(one, CloseAtEnd) for one in fake.state.heard)


def test_exit_does_not_wait_for_silent_group(fake: Fake, run: Any) -> None:
    program = run("""
        call(target(), "echo", (), READ)
        threading.Thread(target=call, args=(target(), "acquire", (True, 1), ACQUIRE), daemon=True).start()
        say("ready")
        sys.stdin.read() if False else None
        time.sleep(0.1)
    """)
    assert program.read_line() == "ready"
    fake.silent = True
    program.ends()


def test_call_from_finalizer_at_shutdown_raises(fake: Fake, run: Any) -> None:
    program = run("""
        class Late:
            def __del__(self, call=call, lock=target(), error=GroupUnreachable, arguments=("echo", (), READ)):
                try:
                    call(lock, *arguments)
                except (error, RuntimeError) as caught:
                    os.write(1, b"refused\\n")
        call(target(), "echo", (), READ)
        sys.late = Late()
        sys.late.itself = sys.late
    """)
    program.ends()


def test_multiprocessing_child_ends_its_session_at_exit(fake: Fake, run: Any) -> None:
    """`atexit` does not run in children that multiprocessing has forked."""
    program = run(
        """
        import multiprocessing
        def work(name):
            call(target(name), "acquire", (True, 1), ACQUIRE)
        if __name__ == "__main__":
            for method in ("fork", "spawn", "forkserver"):
                child = multiprocessing.get_context(method).Process(target=work, args=(method,))
                child.start()
                child.join()
                assert child.exitcode == 0, method
            say("done")
    """,
        "-W",
        "ignore::DeprecationWarning",
    )
    program.ends(says="done")
    until(lambda: not sessions(fake))
    assert {name for name, thing in fake.state.things.items() if thing.fence} == {"fork", "spawn", "forkserver"}
    assert all(thing.holder is None for thing in fake.state.things.values())


def test_spawned_child_inherits_configuration(fake: Fake, secret_file: Path, run: Any) -> None:
    """Also when configure() stands under the guard, which does not run in the child."""
    program = run(f"""
        import multiprocessing
        from dthreading._client.settings import config
        def work():
            call(target("inherited"), "acquire", (True, 1), ACQUIRE)
            settings = config.current()
            assert (settings.namespace, settings.lease) == ("mine", 3.0), settings
        if __name__ == "__main__":
            for name in ("DTHREADING_SERVERS", "DTHREADING_SECRET_FILE", "DTHREADING_NAMESPACE"):
                del os.environ[name]
            config.configure(servers={fake.address!r}, secret={str(secret_file)!r}, namespace="mine", lease=3)
            child = multiprocessing.get_context("spawn").Process(target=work)
            child.start()
            child.join()
            assert child.exitcode == 0
            say("done")
    """)
    program.ends(says="done")
    assert fake.state.things["inherited"].fence == 1


# --- loss ---


@pytest.mark.parametrize(("action", "status"), [("interrupt", 3), ("exit", 70)])
def test_on_lost_action_stops_the_program(fake: Fake, run: Any, action: str, status: int) -> None:
    fake.mute_keepalives = True
    program = run(f"""
        from dthreading._client.settings import config
        config.configure(lease=0.5, on_lost={action!r})
        call(target(), "acquire", (True, 1), ACQUIRE)
        say("held")
        try:
            time.sleep(30)
        except KeyboardInterrupt:
            sys.exit(3)
    """)
    assert program.read_line() == "held"
    program.ends(status, complains="is lost")


# --- threads ---


def test_call_from_foreign_thread_creates_no_dummy_thread(fake: Fake, run: Any) -> None:
    """A call must not register threads that `threading` does not know, such as those of C libraries."""
    program = run("""
        import _thread
        lock = target()
        done = _thread.allocate_lock()
        done.acquire()
        def work():
            runtime.thread_token()
            call(lock, "acquire", (True, 1), ACQUIRE)
            call(lock, "acquire", (True, 1), ACQUIRE, 0.01)
            done.release()
        _thread.start_new_thread(work, ())
        done.acquire()
        assert sorted(thread.name for thread in threading.enumerate()) == ["MainThread", "dthreading-client"]
        say("done")
    """)
    program.ends(says="done")


def test_import_creates_no_client_or_thread(run: Any) -> None:
    program = run("""
        assert threading.active_count() == 1
        before = set(os.listdir("/proc/self/fd")) if os.path.isdir("/proc/self/fd") else set()
        runtime.drop(target())
        assert not runtime._clients
        say("done")
    """)
    program.ends(says="done")


def test_exit_goes_on_after_warning_that_is_an_error(fake: Fake, run: Any) -> None:
    program = run("""
        import warnings
        warnings.simplefilter("error", RuntimeWarning)
        runtime.exit_hooks.append(lambda: warnings.warn("never stored", RuntimeWarning))
        runtime.exit_hooks.append(lambda: say("next hook"))
        call(target(), "acquire", (True, 1), ACQUIRE)
    """)
    program.ends(says="next hook", complains="never stored")
    until(lambda: any(isinstance(one, CloseAtEnd) for one in list(fake.state.heard)))


def test_condition_wait_at_shutdown_ends_with_the_time_for_calls(fake: Fake, run: Any) -> None:
    program = run("""
        from dthreading._client.transport import service_thread
        service_thread.LAST_CALLS_S = 0
        class Late:
            def __del__(self):
                try:
                    call(lock, "wait", (1, None), WAIT_CONDITION)
                except GroupUnreachable as error:
                    os.write(1, str(error).encode())
        lock = target()
        call(lock, "acquire", (True, 1), ACQUIRE)
        late = Late()
    """)
    program.ends(says="the interpreter is shutting down")


def test_closed_client_is_not_current(fake: Fake, make_client: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """It stays in the table until the next call, and a wait that it has ended must not be repeated."""
    used, other = make_client(fake), make_client(fake)
    monkeypatch.setattr(runtime, "_clients", {runtime.OWN_GROUP: used})
    assert (runtime.is_current(used), runtime.is_current(other)) == (True, False)
    used.close()
    assert not runtime.is_current(used)


def test_deletions_before_the_first_call_share_a_client_and_bind_no_group(
    nobody: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runtime, "_clients", {})
    monkeypatch.setattr(runtime, "_provisional", {})
    monkeypatch.setattr(runtime, "_prepare_exit", lambda _: None)
    settings = Settings(servers=(nobody,))
    with runtime.client_for_deletion(settings) as first, runtime.client_for_deletion(settings) as second:
        assert first is second
    first.close()
    assert not runtime._clients
