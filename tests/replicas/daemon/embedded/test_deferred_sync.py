# SPDX-License-Identifier: Apache-2.0
"""Which calls of the embedded daemon wait for its disk, and what is left of them in each crash state."""

import contextlib
import errno
import itertools
import os
import random
from collections import deque
from collections.abc import Callable, Iterator
from math import inf
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from dthreading._client.containers.encoding import encode_key
from dthreading.wire.codec import pack_call
from dthreading.wire.identifiers import TEMPORARY, next_handle
from dthreading.wire.kinds import containers as verbs
from dthreading.wire.messages import Alive, Attach, Call, Close, Ended, Keepalive, Lifetime, Reply, Status
from dthreading.wire.shared_memory import TAKEN_BACK
from dthreading.wire.values import encode_item
from replicas.daemon.disk import log_writer, snapshot_thread
from replicas.daemon.disk.data_directory import skip_lost_fences
from replicas.daemon.embedded import deferred_sync
from replicas.daemon.embedded.embedded_daemon import EmbeddedDaemon
from replicas.daemon.process.exits import ExitCode
from replicas.daemon.settings.options import parse
from replicas.daemon.sockets.credentials import Credentials
from replicas.machine.core import Machine
from replicas.replica.members.known_peers import Admission
from replicas.replica.output import ReplicaOutput
from replicas.storage import Storage, journal
from tests.replicas.daemon.harness import ManualLoop, Running
from tests.replicas.storage.crashes import states
from tests.replicas.storage.crashes.crash_model import Unsynced
from tests.replicas.storage.crashes.recorder import Files, RecordingDisk
from tests.replicas.storage.harness import INCARNATION, SEGMENT_BYTES
from tests.scale import SCALE


class Answer(NamedTuple):
    """A call that the daemon has answered, after so many operations of the disk."""

    operations: int
    name: str
    value: Any
    """The item that was put, or the fence."""


class ManualThread:
    """A `JobThread` whose jobs run when the test says so."""

    stopped = False

    def __init__(self) -> None:
        self.jobs: deque[Callable[[], object]] = deque()
        self.submit, self.close = self.jobs.append, self.jobs.clear


class Embedded:
    """An embedded daemon on a recording disk, with one client. That has the queues "named" and "unnamed"."""

    def __init__(self, loop: ManualLoop, folder: Path) -> None:
        self.loop, self.disk = loop, RecordingDisk()
        self.log_thread, self.snapshot_thread = ManualThread(), ManualThread()
        self.answers: list[Answer] = []
        self._options = parse(["--embedded", str(folder)], {})
        self._numbers = itertools.count(1000)
        self._calls: dict[int, tuple[str, bytes | None]] = {}

    def start(self) -> None:
        self.storage = open_as_at_start(self.disk)
        self.daemon = EmbeddedDaemon(self._options, self.storage, Credentials(None), self.loop)
        self._send_all, self.daemon.clients.send_all = self.daemon.clients.send_all, self._note_answers
        self.running = Running(self.loop, self.daemon)
        self.loop.advance(0.125)
        self.client = client = self.running.client()
        self._queues = {
            "named": client.attach("SimpleQueue", "named"),
            "unnamed": client.attach("SimpleQueue", "unnamed", lifetime=Lifetime.AUTOMATIC),
        }
        self.loop.run_ready()

    def put(self, name: str, size: int = 0) -> None:
        number = next(self._numbers)
        item = b"<%d>" % number + b"x" * size
        self._calls[number] = name, item
        self.client.write(Call(self.client.session, number, 1, self._queues[name], "put", (True, item), False))
        self.loop.run_ready()

    def acquire(self) -> None:
        number = next(self._numbers)
        self._calls[number] = "lock", None
        handle = self.client.attach("Lock", f"lock {number}")
        self.client.write(Call(self.client.session, number, 1, handle, "acquire", (True, 1), False))
        self.loop.run_ready()

    def call(self, handle: int, operation: str, *arguments: Any) -> None:
        """Makes any other call. Its answer is named after the operation."""
        number = next(self._numbers)
        self._calls[number] = operation, None
        self.client.write(Call(self.client.session, number, 1, handle, operation, arguments, False))
        self.loop.run_ready()

    def tick(self) -> None:
        self.daemon._sync.tick()

    def slow_down(self) -> None:
        """Moves all syncs to the log's thread."""
        self.daemon._sync._log.slow_until_s = inf

    def run_job(self, thread: ManualThread) -> None:
        if thread.jobs:
            thread.jobs.popleft()()
            self.loop.run_ready()

    def take_snapshot(self) -> None:
        self.daemon.core.request_snapshot()
        while self.daemon.core.wants_iteration or self.snapshot_thread.jobs:
            self.daemon.wake_core()
            self.loop.run_ready()
            self.run_job(self.snapshot_thread)

    def kill_and_start(self) -> None:
        self.daemon.halt()
        self.disk.kill()
        self.running.close()
        self.start()

    @contextlib.contextmanager
    def expect_operations(self, *kinds: str) -> Iterator[None]:
        before = len(self.disk.ops)
        yield
        assert tuple(op.kind for op in self.disk.ops[before:]) == kinds

    def _note_answers(self, messages: list[Any]) -> None:
        for _, message in messages:
            if isinstance(message, Reply):
                assert message.status == Status.OK, message
                name, item = self._calls[message.call_slot]
                self.answers.append(Answer(len(self.disk.ops), name, item or message.value))
        self._send_all(messages)


def open_as_at_start(disk: RecordingDisk) -> Storage:
    storage = Storage.open(disk, segment_bytes=SEGMENT_BYTES)
    assert storage.recovered.rot is None
    assert not storage.recovered.durable.doubtful
    if storage.identity is None:
        storage.format(INCARNATION)
    skip_lost_fences(storage)
    return storage


@pytest.fixture
def embedded(
    start_daemon: object, loop: ManualLoop, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Embedded]:
    made = Embedded(loop, tmp_path)
    monkeypatch.setattr(log_writer, "JobThread", lambda *_: made.log_thread)
    monkeypatch.setattr(snapshot_thread, "JobThread", lambda *_: made.snapshot_thread)
    monkeypatch.setattr(snapshot_thread.gc, "freeze", lambda: None)
    monkeypatch.setattr(deferred_sync, "FENCES_RESERVED", 2)
    monkeypatch.setattr(journal, "JOURNAL_BYTES_MAX", 2500)
    made.start()
    yield made
    made.running.close()


def test_lock_and_unnamed_queue_are_answered_without_a_sync(embedded: Embedded) -> None:
    with embedded.expect_operations("write", "write"):
        embedded.acquire()
        embedded.put("unnamed")
    assert len(embedded.answers) == 2


def test_named_queue_is_answered_after_one_synced_write(embedded: Embedded) -> None:
    with embedded.expect_operations("write", "sync range"):
        embedded.put("named")
    assert [answer.operations for answer in embedded.answers] == [len(embedded.disk.ops)]


def test_folder_says_whether_it_has_named_data_by_the_time_of_each_answer(embedded: Embedded, tmp_path: Path) -> None:
    record = tmp_path / "no-named-data"
    embedded.acquire()
    embedded.put("unnamed")
    event = embedded.client.attach("Event", "ready")
    embedded.call(event, "is_set")
    assert record.exists()
    embedded.call(event, "set")
    assert not record.exists()
    embedded.call(event, "clear")
    assert record.exists()


@pytest.mark.parametrize("has_snapshot", [False, True])
def test_start_corrects_a_false_record_of_named_data(embedded: Embedded, tmp_path: Path, has_snapshot: bool) -> None:
    """A restored data directory may have data of which the folder's record knows nothing."""
    embedded.call(embedded.client.attach("Event", "ready"), "set")
    if has_snapshot:
        embedded.take_snapshot()
    (tmp_path / "no-named-data").touch()
    embedded.kill_and_start()
    assert not (tmp_path / "no-named-data").exists()


def test_named_data_that_often_comes_and_goes_is_recorded_as_gone_by_a_tick(embedded: Embedded, tmp_path: Path) -> None:
    record = tmp_path / "no-named-data"
    event = embedded.client.attach("Event", "ready")
    for _ in range(30):
        embedded.call(event, "set")
        assert not record.exists()
        embedded.call(event, "clear")
    assert not record.exists()
    embedded.tick()
    assert record.exists()


def test_background_sync_delays_no_answer(embedded: Embedded) -> None:
    embedded.put("unnamed")
    with embedded.expect_operations("write"):
        embedded.tick()
        embedded.put("unnamed")
    assert len(embedded.answers) == 2
    with embedded.expect_operations("write", "sync range"):
        embedded.run_job(embedded.log_thread)


def test_full_journal_costs_one_sync(embedded: Embedded) -> None:
    with embedded.expect_operations("write", "write", "sync range", "write"):
        for _ in range(3):
            embedded.put("unnamed", 1300)


def test_slow_sync_delays_answers_but_not_keepalives(embedded: Embedded) -> None:
    client = embedded.client
    embedded.slow_down()
    embedded.put("named")
    embedded.put("unnamed")
    client.write(Keepalive(client.session, 1))
    embedded.loop.run_ready()
    assert Alive(client.session, 1) in client.received
    assert not embedded.answers
    embedded.run_job(embedded.log_thread)
    assert [answer.name for answer in embedded.answers] == ["named", "unnamed"]


def test_keepalive_does_not_overtake_the_news_that_a_call_was_taken_back(embedded: Embedded) -> None:
    client = embedded.client
    embedded.slow_down()
    embedded.put("named")
    news, renewal = Reply(0, 1, Status.ERROR, (TAKEN_BACK, "", ())), Alive(client.session, 1)
    outputs = ReplicaOutput(), ReplicaOutput()
    outputs[0].to_clients, outputs[1].to_clients = [(1, news)], [(1, renewal), (2, renewal)]
    for output in outputs:
        embedded.daemon._sync.process(output)
    assert [output.to_clients for output in outputs] == [[], [(2, renewal)]]


@pytest.mark.parametrize("error", [errno.ENOSPC, errno.EACCES])
def test_unwritable_journal_gives_way_to_the_log(embedded: Embedded, error: int) -> None:
    embedded.disk.fail_at, embedded.disk.fail_with = 0, error
    with embedded.expect_operations("write", "write", "sync range"):
        embedded.put("unnamed")
    assert len(embedded.answers) == 1


@pytest.mark.parametrize("name", ["named", "unnamed"])
def test_failed_write_stops_the_daemon_without_an_answer(embedded: Embedded, name: str) -> None:
    embedded.disk.fail_at = 0
    embedded.put(name)
    assert embedded.daemon.failure.code == ExitCode.DISK_FAILED
    assert not embedded.answers


def test_journal_is_closed_after_the_last_session(embedded: Embedded) -> None:
    embedded.tick()
    assert embedded.storage.identity.journal is not None
    embedded.client.write(Close(embedded.client.session))
    embedded.client.take(Ended)
    embedded.tick()
    assert embedded.storage.identity.journal is None
    assert journal.JOURNAL_NAME not in embedded.disk.names()


def test_stopping_daemon_closes_journal_only_after_the_sync(embedded: Embedded) -> None:
    embedded.slow_down()
    embedded.put("unnamed")
    embedded.daemon.stopping.set()
    stopping = embedded.loop.create_task(embedded.daemon.hand_over())
    embedded.loop.run_ready()
    assert embedded.storage.identity.journal is not None
    embedded.run_job(embedded.log_thread)
    embedded.loop.advance(0.125)
    assert stopping.done()
    assert embedded.storage.identity.journal is None
    check_recovery(embedded.disk.files(), embedded.answers)


def test_group_with_a_learner_syncs_everything(embedded: Embedded, tmp_path: Path) -> None:
    embedded.running.operator().query("members.join", f"unix:{tmp_path}/other", os.urandom(16), "", 0)
    assert embedded.daemon.core.machine.roster.learners
    assert embedded.storage.identity.journal is None
    with embedded.expect_operations("write", "sync range"):
        embedded.put("unnamed")


# --- crash states


def run_workload(embedded: Embedded, rng: random.Random) -> None:
    steps: list[Callable[[], None]] = [
        *[embedded.acquire] * 12,
        *[lambda: embedded.put("unnamed", rng.choice((0, 0, 600, 1200)))] * 10,
        *[lambda: embedded.put("named")] * 4,
        *[lambda: embedded.run_job(embedded.log_thread)] * 8,
        *[embedded.tick] * 4,
        embedded.slow_down,
        embedded.take_snapshot,
        embedded.kill_and_start,
    ]
    rng.shuffle(steps)
    for step in steps:
        step()


def recover(disk: RecordingDisk) -> Machine:
    storage = open_as_at_start(disk)
    assert storage.identity.journal is None
    machine = Machine(Admission.of(storage.identity.formation, INCARNATION).genesis)
    if storage.snapshot is not None:
        machine = Machine.restore(storage.whole_snapshot())
    for entry in storage.recovered.durable.entries:
        machine.apply(entry)
    return machine


def check_recovery(files: Files, answers: list[Answer]) -> RecordingDisk:
    """Checks that a start finds each of these items once, and goes on above each of these fences."""
    disk = RecordingDisk(files)
    machine = recover(disk)
    state = machine.dump()
    for answer in answers:
        if answer.name == "lock":
            assert machine.fence >= answer.value
        else:
            assert state.count(answer.value) == 1
    return disk


def crash_points(disk: RecordingDisk) -> Iterator[tuple[int, Unsynced]]:
    """After each operation, how many there were, and what is unsynced."""
    unsynced = Unsynced(disk.base)
    for index, op in enumerate(disk.ops):
        unsynced.apply(index, op)
        yield index + 1, unsynced


@pytest.mark.parametrize("seed", range(4 * SCALE))
def test_kill_at_any_point_loses_nothing(embedded: Embedded, seed: int) -> None:
    run_workload(embedded, random.Random(seed))
    assert {answer.name for answer in embedded.answers} == {"lock", "named", "unnamed"}
    for operations, unsynced in crash_points(embedded.disk):
        if answers := [answer for answer in embedded.answers if answer.operations <= operations]:
            check_recovery(unsynced.after(tuple(atom.all for atom in unsynced.atoms)), answers)


@pytest.mark.deep
@pytest.mark.parametrize("seed", range(2 * SCALE))
def test_power_cut_at_any_point_keeps_named_items_and_repeats_no_fence(embedded: Embedded, seed: int) -> None:
    rng = random.Random(seed)
    run_workload(embedded, rng)
    permanent = [answer for answer in embedded.answers if answer.name != "unnamed"]
    for operations, unsynced in crash_points(embedded.disk):
        answers = [answer for answer in permanent if answer.operations <= operations]
        if not answers:
            continue
        check_recovery(unsynced.after((0,) * len(unsynced.atoms)), answers)
        possible = list(states.untorn(unsynced, rng, states.FEW))
        for state in rng.sample(possible, min(len(possible), 10)):
            recovery = check_recovery(state.files, answers)
        if operations % 10 == 0:  # a second power cut, during the start
            for _, again in crash_points(recovery):
                for state in states.untorn(again, rng, states.FEW):
                    check_recovery(state.files, answers)


JOBS = 4
JOB_OBJECTS = {"results": ("Queue", (1, False)), "totals": ("Dict", ()), "jobs": ("Queue", (0, False))}


def prepare_jobs(embedded: Embedded, permanent: str) -> list[int]:
    """Makes `JOB_OBJECTS`, all temporary but one, and takes each job in a block. Returns the handles, after a sync."""
    client, handles = embedded.client, []
    for name, (kind, arguments) in JOB_OBJECTS.items():
        handles.append(next_handle(max(handles, default=100), 0 if name == permanent else TEMPORARY))
        client.write(Attach(client.session, handles[-1], "test", name, kind, arguments, int(Lifetime.NAMED), True))
    for block in range(1, JOBS + 1):
        embedded.call(handles[-1], "put", True, b"job")
        embedded.call(handles[-1], "get_many", True, 1, 1, block)
    embedded.put("named")
    return handles


def finish_jobs(embedded: Embedded, handles: list[int]) -> None:
    """Commits a transaction for each job. All but the first wait for room, and so happen in the entry of a `get`."""
    results = handles[0]
    for block in range(1, JOBS + 1):
        put = 0, verbs.PUT, b"x" * 700, None, 0  # longer than a sector, so that its entry can be torn
        count = 1, verbs.INCREMENT, encode_key(block), encode_item(1), None
        steps = pack_call([put, count, (2, verbs.FINISH, block)])
        embedded.call(results, verbs.TRANSACT, verbs.pack_step_numbers(handles), steps, b"", True, 1)
        if block == 3:
            embedded.take_snapshot()
        if block > 1:
            embedded.call(results, "get", True)


def jobs_done(files: Files) -> int:
    """Checks that all three objects agree on how many jobs are done, and returns that."""
    machine = recover(RecordingDisk(files))
    results, totals, jobs = (machine.find("test", name).summary() for name in JOB_OBJECTS)
    assert results["unfinished"] == totals["entries"] == JOBS - jobs["unfinished"]
    return totals["entries"]


@pytest.mark.parametrize("permanent", [*JOB_OBJECTS, "nothing"])
def test_transaction_is_whole_in_each_crash_state(embedded: Embedded, permanent: str) -> None:
    """Once it is answered, it survives a kill. It also survives a power cut if any of its objects is permanent."""
    rng = random.Random(0)
    handles = prepare_jobs(embedded, permanent)
    prepared = len(embedded.disk.ops)
    finish_jobs(embedded, handles)
    commits = [answer for answer in embedded.answers if answer.name == verbs.TRANSACT]
    assert [commit.value for commit in commits] == [True] * JOBS
    is_ever_undone = False
    for operations, unsynced in itertools.islice(crash_points(embedded.disk), prepared, None):
        answered = sum(commit.operations <= operations for commit in commits)
        assert jobs_done(unsynced.after(tuple(atom.all for atom in unsynced.atoms))) >= answered
        is_ever_undone |= jobs_done(unsynced.after((0,) * len(unsynced.atoms))) < answered
        possible = list(states.untorn(unsynced, rng, states.FEW))
        for state in rng.sample(possible, min(len(possible), 10 * SCALE)):
            is_ever_undone |= jobs_done(state.files) < answered
    assert is_ever_undone == (permanent == "nothing")


def test_sync_of_named_data_is_timed_for_the_metrics(embedded: Embedded) -> None:
    durations = embedded.daemon.log.took
    before = sum(durations.counts)
    embedded.put("named")
    assert sum(durations.counts) == before + 1
