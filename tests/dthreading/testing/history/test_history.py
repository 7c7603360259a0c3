# SPDX-License-Identifier: Apache-2.0
"""Recording and saving histories: of real proxies and standard library objects, across threads and lost sessions."""

import os
import subprocess
import sys
import threading
from pathlib import Path

import pytest

import dthreading
import dthreading.queue
from dthreading.errors import LockLost, OutcomeUnknown
from dthreading.objects import named, within
from dthreading.objects.ready import Bank, Election, JobManager, Stack
from dthreading.testing import local
from dthreading.testing.history import History
from dthreading.testing.history.linearizability import Verdict
from dthreading.testing.history.recorded import Outcome
from dthreading.testing.history.recording import Watcher
from tests.internals import target_of

WAIT_S = 30


def in_threads(*bodies):
    """Runs the functions concurrently, and raises any exception of theirs."""
    errors = []

    def guarded(body):
        try:
            body()
        except BaseException as error:
            errors.append(error)

    threads = [threading.Thread(target=guarded, args=(body,), daemon=True) for body in bodies]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(WAIT_S)
        assert not thread.is_alive(), "it never returned"
    if errors:
        raise errors[0]


@pytest.fixture
def group(monkeypatch):
    monkeypatch.setenv("DTHREADING_NAMING", "auto")
    with local.group() as running:
        yield running
        assert not running.faults


@pytest.mark.parametrize("module", ["ours", "stdlib"])
def test_concurrent_calls_are_recorded_and_linearizable(group, module):
    """One program runs on our primitives and on the standard library's, and the models accept both."""
    source = dthreading if module == "ours" else threading
    queues = dthreading.queue if module == "ours" else __import__("queue")
    history = History()
    lock = history.watch(source.Lock(), "lock")
    condition = history.watch(source.Condition(source.RLock()), "condition")
    semaphore = history.watch(source.BoundedSemaphore(2), "semaphore")
    event = history.watch(source.Event(), "event")
    barrier = history.watch(source.Barrier(3), "barrier")
    tasks = history.watch(queues.Queue(2), "tasks")
    best = history.watch(queues.PriorityQueue(), "best")
    turn = [0]

    def use(number):
        for round_ in range(6):
            with lock, semaphore:
                best.put((round_, number))
            assert semaphore.acquire(timeout=WAIT_S)
            semaphore.release()
            barrier.wait()
            with condition:
                condition.wait_for(lambda: turn[0] % 3 == number, WAIT_S)
                turn[0] += 1
                condition.notify_all()
            tasks.put([number, round_])
            tasks.get()
            tasks.task_done()
            best.get_nowait()
        event.set()
        assert event.wait(WAIT_S)

    in_threads(*(lambda number=number: use(number) for number in range(3)))
    tasks.join()
    assert tasks.empty()
    assert len(history) > 150
    history.check(settled=True)
    kept = history.to_json()
    assert History.from_json(kept).to_json() == kept
    History.from_json(kept).check(settled=True)


def test_recorded_grants_include_fences(group):
    """Fences tell otherwise identical grants apart."""
    history = History()
    lock = history.watch(dthreading.Lock(name="orders"))
    for _ in range(2):
        with lock:
            assert history.calls[-1].value == lock.fence
    fences = [call.value for call in history.calls if call.operation == "acquire"]
    assert type(fences[0]) is int
    assert fences[0] < fences[1]
    history.check()


def test_check_detects_lock_granted_twice(group, monkeypatch):
    """End to end: a broken replicated Lock, real proxies, and a report that names the calls."""
    from replicas.objects.locks import Lock

    def take_anyhow(self, session, thread, count):
        self.owner = None
        return taking(self, session, thread, count)

    taking = Lock._take
    monkeypatch.setattr(Lock, "_take", take_anyhow)
    monkeypatch.setattr(Lock.operations["acquire"].function, "__code__", GREEDY.__code__)
    history = History("worker")
    lock = history.watch(dthreading.Lock(name="orders"))
    in_threads(lock.acquire)
    in_threads(lock.acquire)
    with pytest.raises(AssertionError, match=r"Lock\(\) 'orders': no order of its calls explains") as failure:
        history.check()
    assert "worker" in str(failure.value)
    assert str(failure.value).count("orders.acquire") == 2


def GREEDY(self, call, blocking, thread):
    return self._take(call.session, thread, 1)


def test_object_errors_are_recorded_as_results_but_caller_errors_are_not(group):
    history = History()
    lock = history.watch(dthreading.Lock(name="orders"))
    tasks = history.watch(dthreading.queue.Queue(1, name="tasks"))
    with pytest.raises(RuntimeError):
        lock.release()
    with pytest.raises(ValueError, match="non-negative"):
        tasks.get(timeout=-1)
    with pytest.raises(ValueError, match="too many"):
        tasks.task_done()
    with pytest.raises(dthreading.queue.Empty):
        tasks.get_nowait()
    tasks.put_nowait(1)
    with pytest.raises(dthreading.queue.Full):
        tasks.put(2, timeout=0.01)
    assert [call.value for call in history.calls] == ["RuntimeError", "ValueError", "Empty", None, "Full"]
    history.check()


def test_session_loss_is_recorded_from_exception(group):
    history = History()
    lock = history.watch(dthreading.Lock(name="orders"))
    lock.acquire()
    group.lose(group.own)
    other = group.client("another process")
    taken = history.invoke("another process", "orders", "acquire")
    answer = other.call(target_of(lock.watched), "acquire", (True, 1), dthreading._client.session.calls.ACQUIRE)
    history.returned(taken, answer.value)
    with pytest.raises(LockLost):
        lock.release()
    history.check()
    assert [call.outcome for call in history.calls if call.operation == "release"] == [Outcome.UNKNOWN]


def test_session_loss_between_calls_is_recorded_from_new_session(group):
    history = History()
    semaphore = history.watch(dthreading.Semaphore(1, name="permits"))
    semaphore.acquire()
    group.lose(group.own)
    assert semaphore.acquire(), "the permit of the old session has returned"
    history.check()
    sessions = {call.session for call in history.calls if call.operation == "acquire"}
    assert len(sessions) == 2


def lose_sessions_before_next_answer_is_recorded(group, history, monkeypatch, count=1):
    """Delays the next caller after its answer, while another thread goes on in new sessions."""
    event = history.watch(dthreading.Event(name="other"))
    event.set()
    returned = Watcher.returned

    def delayed(*arguments):
        monkeypatch.setattr(Watcher, "returned", returned)
        for _ in range(count):
            group.lose(group.own)
            in_threads(event.wait)
        returned(*arguments)

    monkeypatch.setattr(Watcher, "returned", delayed)


@pytest.mark.parametrize("losses", [1, 2])
def test_permit_recorded_after_session_loss_returns_once(group, monkeypatch, losses):
    history = History()
    permits = history.watch(dthreading.Semaphore(1, name="permits"))
    lose_sessions_before_next_answer_is_recorded(group, history, monkeypatch, losses)
    in_threads(permits.acquire)
    assert permits.acquire(timeout=WAIT_S)
    history.check()
    History.from_json(history.to_json()).check()

    history.returned(history.invoke("another process", "permits", "acquire"), True)
    with pytest.raises(AssertionError, match="no order of its calls explains"):
        history.check()


def test_item_recorded_after_session_loss_may_be_redelivered(group, monkeypatch):
    history = History()
    tasks = history.watch(dthreading.queue.Queue(name="tasks", redeliver=True))
    tasks.put("job")
    lose_sessions_before_next_answer_is_recorded(group, history, monkeypatch)
    assert tasks.get() == "job"
    assert tasks.get(timeout=WAIT_S) == "job"
    history.check()


@pytest.mark.parametrize("redelivers", [True, False])
def test_session_loss_under_concurrency_causes_no_false_positive(group, redelivers):
    history = History()
    lock = history.watch(dthreading.Lock(name="orders"))
    permits = history.watch(dthreading.Semaphore(2, name="permits"))
    tasks = history.watch(dthreading.queue.Queue(3, name="tasks", redeliver=redelivers))
    foreseen = (LockLost, OutcomeUnknown, RuntimeError, ValueError, dthreading.queue.Empty, dthreading.queue.Full)

    def use(number):
        for round_ in range(40):
            if number == 0 and round_ in {10, 25} and group.own.session:
                group.lose(group.own)
            try:
                with lock:
                    tasks.put((number, round_), timeout=0.001)
                if permits.acquire(timeout=0.001):
                    try:
                        tasks.get(timeout=0.001)
                        tasks.task_done()
                    finally:  # until a lost permit is released, every change of this thread raises LockLost
                        permits.release()
            except foreseen:
                pass

    in_threads(*(lambda number=number: use(number) for number in range(3)))
    assert len({call.session for call in history.calls}) > 1
    history.check()


def test_check_reports_waiter_stuck_on_free_lock():
    history = History()
    history.declare("orders", "Lock")
    first = history.invoke("A", "orders", "acquire", at=0.0)
    second = history.invoke("B", "orders", "acquire", at=0.1)
    history.returned(first, True, 0.2)
    history.returned(history.invoke("A", "orders", "release"), None, 0.4)
    history.check()
    with pytest.raises(AssertionError, match="left waiting who could go on") as failure:
        history.check(settled=True)
    assert "! #2 B" in str(failure.value)
    history.returned(second, True)
    history.check(settled=True)


def test_check_reports_get_that_consumed_item_but_never_returned():
    """The item is gone, so the open get must have taken it."""
    history = History()
    history.declare("tasks", "Queue")
    history.invoke("A", "tasks", "get")
    history.returned(history.invoke("B", "tasks", "put", (1,)))
    history.returned(history.invoke("B", "tasks", "qsize"), 0)
    history.check()
    with pytest.raises(AssertionError, match="left waiting"):
        history.check(settled=True)


def test_histories_of_several_processes_merge_by_time():
    """For equal times both orders are considered."""
    parts = []
    for process, (start, end) in {"A": (1.0, 2.0), "B": (2.0, 3.0)}.items():
        part = History(process)
        part.declare("orders", "Lock")
        part.returned(part.invoke(process, "orders", "acquire", (False,), start), process == "B", end)
        parts.append(part)
    merged = History.merged(parts)
    merged.check()  # the tries overlap at 2.0, so B's may have come first
    parts[1].calls[0].at = 2.5
    with pytest.raises(AssertionError):
        History.merged(parts).check()


def test_plain_items_survive_serialization():
    history = History()
    history.declare("tasks", "Queue")
    items = [None, "", 0, False, 1.5, "ä", b"\x00", (1, (2,)), [1, {"a": [b""]}], {}]
    for item in items:
        history.returned(history.invoke("A", "tasks", "put", (item,)))
        history.returned(history.invoke("A", "tasks", "get"), item)
    kept = History.from_json(history.to_json())
    assert [call.arguments[0] for call in kept.calls[::2]] == items
    kept.check()
    history.invoke("A", "tasks", "put", (object(),))
    with pytest.raises(TypeError, match="plain values"):
        history.to_json()


def test_invalid_history_raises_value_error():
    for text in ("[]", '{"version": 2}'):
        with pytest.raises(ValueError, match="not a history of version 1"):
            History.from_json(text)
    history = History()
    with pytest.raises(ValueError, match="no model of a 'Lok'"):
        history.declare("orders", "Lok")
    history.declare("orders", "Lock")
    with pytest.raises(ValueError, match="already declared"):
        history.declare("orders", "RLock")
    history.invoke("A", "order", "acquire")
    with pytest.raises(ValueError, match=r"\['order'\] are not declared"):
        history.check()


def test_journal_keeps_results_of_killed_process(tmp_path):
    """Another process gets its lock, which only the end of its session explains."""
    program = f"""
import os, signal
import dthreading
from dthreading.testing import local
from dthreading.testing.history import History
with local.group():
    history = History("first", {str(tmp_path / "first")!r})
    lock = history.watch(dthreading.Lock(name="lock"))
    with lock:
        pass
    lock.acquire()
    os.kill(os.getpid(), signal.SIGKILL)
"""
    environment = {**os.environ, "PYTHONPATH": str(Path.cwd())}
    assert subprocess.run([sys.executable, "-c", program], env=environment, check=False).returncode == -9
    killed = History.from_journal(tmp_path / "first")
    assert [(call.operation, call.outcome) for call in killed.calls] == [
        ("acquire", Outcome.RETURNED),
        ("release", Outcome.RETURNED),
        ("acquire", Outcome.RETURNED),
        ("session ended", Outcome.UNKNOWN),
    ]
    second = History("second")
    second.declare("lock", "Lock")
    later = max(call.returned_at or 0 for call in killed.calls)
    second.returned(second.invoke("second", "lock", "acquire", (), later + 1), True, later + 2)
    History.merged([killed, second]).check()
    killed.calls.pop()
    with pytest.raises(AssertionError):
        History.merged([killed, second]).check()
    with (tmp_path / "first").open("a") as journal:
        journal.write('{"half a li')
    assert len(History.from_journal(tmp_path / "first")) == 4
    with pytest.raises(ValueError, match="not the journal"):
        History.from_journal(os.devnull)


def test_late_result_in_stopped_process_does_not_prove_session_alive(group):
    """The process was stopped before it read its grant, and its lease expired meanwhile."""
    first, second = History("first"), History("second")
    for history in (first, second):
        history.declare("lock", "Lock")
    late = first.invoke("first", "lock", "acquire", (), 1.0)
    second.returned(second.invoke("second", "lock", "acquire", (), 2.0), 2, 12.0)
    first.returned(late, 1, 20.0)
    first.session_lost_since()
    History.merged([first, second]).check()


def test_user_object_is_checked_against_its_class(group):
    history = History()
    stack, election = history.watch(named("stack", Stack)), history.watch(named("election", Election))
    bank = history.watch(named("bank", Bank))

    def use(number):
        for item in range(10):
            stack.push((number, item))
            stack.pop()
            assert election.lead(number)
            election.resign()
        with pytest.raises(ValueError, match="nobody has 0, not 5"):
            bank.withdraw("nobody", 5)

    in_threads(*[lambda number=number: use(number) for number in range(3)])
    with pytest.raises(TimeoutError):
        within(0.01, stack.pop)
    assert len(stack) == 0
    election.lead()
    group.lose(group.own)
    assert election.lead() == 32
    history.check(settled=True)
    again = History.from_json(history.to_json())
    again.check()
    pushed = next(call for call in again.calls if call.operation == "pop")
    pushed.value = ("never", "pushed")
    with pytest.raises(AssertionError, match="_items"):
        again.check()
    with pytest.raises(TypeError, match="@at methods"):
        history.watch(named("jobs", JobManager))


def test_timeout_during_outage_is_not_recorded_as_object_result():
    """Permits are free throughout, but the group is stalled, so a timed acquire raises."""
    program = """
import os
import dthreading
from pytest import raises
from dthreading.testing.groups import Group
from dthreading.testing.history import History
with Group(1, memory=True) as group:
    os.environ.update(group.environment(DTHREADING_PATIENCE="0.1", DTHREADING_LEASE="4"))
    history = History()
    group.pause()
    early = history.watch(dthreading.Semaphore(2, name="early"), made_with=(2,))
    with raises(dthreading.GroupUnreachable):
        early.acquire(timeout=0.1)  # there has not even been a session
    group.resume()
    permits = history.watch(dthreading.Semaphore(2, name="permits"))
    event = history.watch(dthreading.Event(name="event"))
    event.set()
    group.pause()
    with raises(dthreading.GroupUnreachable):
        permits.acquire(timeout=0.1)
    assert not event.wait(0.1)
    group.resume()
    with early, permits:
        assert event.wait(30)
    history.check(settled=True)
"""
    environment = {**os.environ, "PYTHONPATH": str(Path.cwd())}
    subprocess.run([sys.executable, "-c", program], env=environment, check=True)


def test_late_release_does_not_mark_current_session_lost(group):
    """Only the former session's hold is lost. The current session keeps all of its own."""
    history = History()
    early, late = history.watch(dthreading.Lock(name="early")), history.watch(dthreading.RLock(name="late"))
    early.acquire()
    group.lose(group.own)
    late.acquire()
    with pytest.raises(LockLost):
        early.release()
    with late:
        pass
    late.release()
    history.check(settled=True)
    assert sum(call.operation == "session ended" for call in history.calls) == 1


def test_result_during_session_loss_is_not_recorded_as_object_result(group, monkeypatch):
    """The caller cannot know whether the other parties have passed the barrier."""
    noting, heard = threading.Event(), threading.Event()

    class Late(dthreading.Barrier):
        def wait(self, timeout=None):
            try:
                return super().wait(timeout)
            finally:
                noting.wait(WAIT_S)

    history = History()
    lock, meeting = history.watch(dthreading.Lock(name="orders")), history.watch(Late(2, name="meeting"))
    note = history.session_lost_since

    def slowly():
        noting.set()
        heard.wait(0.1)
        note()

    def wait():
        with pytest.raises(dthreading.BrokenBarrierError):
            meeting.wait()
        heard.set()

    def lose():
        lock.acquire()
        while not meeting.watched.n_waiting:
            pass
        group.lose(group.own)
        with pytest.raises(LockLost):
            lock.release()

    monkeypatch.setattr(history, "session_lost_since", slowly)
    in_threads(wait, lose)
    assert [call.outcome for call in history.calls if call.operation == "wait"] == [Outcome.UNKNOWN]


@pytest.mark.parametrize("name", ["prices", None])
def test_read_write_lock_reader_and_writer_are_recorded(group, name):
    history = History()
    lock = history.watch(dthreading.ReadWriteLock(name=name), "prices")

    def read():
        for _ in range(5):
            with lock.reader, lock.reader, pytest.raises(RuntimeError):
                lock.writer.acquire()
            lock.writer.locked()

    def write():
        for _ in range(5):
            with lock.writer, lock.reader, lock.writer:
                pass

    in_threads(read, read, write, write)
    assert len(history) == 120
    history.check()


def test_barrier_may_break_by_its_default_timeout() -> None:
    """`wait()` is recorded with a timeout of None, which stands for the barrier's own."""
    history = History()
    barrier = history.watch(threading.Barrier(2, timeout=0.01))
    with pytest.raises(threading.BrokenBarrierError):
        barrier.wait()
    history.check()


def test_merged_history_remembers_ended_sessions(tmp_path: Path) -> None:
    history = History("first", journal=tmp_path / "first")
    history.declare("lock", "Lock")
    history.returned(history.invoke("first", "lock", "acquire", (), 1.0), True, 2.0)
    killed = History.from_journal(tmp_path / "first")
    assert History.merged([killed]).session_of("first") == killed.session_of("first") != "first"


@pytest.mark.parametrize(
    ("arguments", "is_refused", "is_legal"),
    [(("named",), True, True), (("named",), False, False), ((), True, False), ((), False, True)],
)
def test_only_a_named_lock_refuses_the_release_of_another_process(arguments, is_refused, is_legal):
    history = History("both")
    history.declare("lock", "Lock", *arguments)
    history.declare("lock", "Lock")
    history.returned(history.invoke("holder", "lock", "acquire"), True)
    release = history.invoke("stranger", "lock", "release")
    if is_refused:
        history.raised(release, RuntimeError())
    else:
        history.returned(release, None)
    assert (history.judge("lock")[1].verdict is Verdict.LINEARIZABLE) == is_legal


@pytest.mark.parametrize(("caller", "is_legal"), [("stranger", True), ("holder", False)])
def test_named_semaphore_refuses_only_a_release_without_a_permit(caller, is_legal):
    history = History("both")
    history.declare("slots", "Semaphore", 2, "named")
    history.returned(history.invoke("holder", "slots", "acquire"), True)
    history.raised(history.invoke(caller, "slots", "release"), ValueError())
    assert (history.judge("slots")[1].verdict is Verdict.LINEARIZABLE) == is_legal


@pytest.mark.parametrize(("arguments", "is_legal"), [(("private",), True), (("named",), False)])
def test_only_a_private_permit_may_outlast_its_session(arguments, is_legal):
    history = History("both")
    history.declare("spaces", "Semaphore", 1, *arguments)
    history.returned(history.invoke("producer", "spaces", "acquire"), True)
    history.session_lost("producer")
    history.invoke("other", "spaces", "acquire")
    assert (history.judge("spaces", settled=True)[1].verdict is Verdict.LINEARIZABLE) == is_legal


def test_watched_stray_releases_pass_the_check(group):
    history = History("worker")
    slots = history.watch(dthreading.Semaphore(2, name="slots"))
    with pytest.raises(ValueError, match="owned=False"):
        slots.release()
    history.check()
