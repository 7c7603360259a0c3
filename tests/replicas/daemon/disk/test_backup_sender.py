# SPDX-License-Identifier: Apache-2.0
"""`dthreading backup` of a running group, and restoring it as a new group with `dthreading-server --restore`."""

import json
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import MagicMock, Mock

import pytest

from dthreading.errors import ProtocolError
from dthreading.wire.admin.backup_format import CHECKSUM_BYTES, PART_BYTES, Backup, BackupChecker, sealed
from dthreading.wire.messages import Call, ConnectorRole, Query, QueryAnswer, Reply
from replicas.daemon.disk import backup_sender
from replicas.daemon.disk.backup_sender import PROOF_WAIT_S, Backups
from replicas.daemon.disk.snapshot_check import SnapshotProver
from replicas.daemon.disk.snapshot_thread import SnapshotThread
from replicas.machine.core import Machine
from replicas.objects.fence_floors import FENCE_LEAP, FENCES_PER_S, RESTORE_AHEAD_S, fence_floor
from replicas.replica.core import Replica
from replicas.storage import MemoryStorage, SnapshotDamaged
from tests.cluster import Cluster, Node
from tests.command_runner import run
from tests.raw_client import Raw, Refused
from tests.system.programs import Programs

COMMAND_S = 600
"""The timeout of a command. A backup of 100,000 objects takes 15 s of CPU time, and minutes on a busy machine."""

CALL_SLOTS = 100
"""The number of calls in flight."""


def backup(cluster: Cluster, file: Path) -> dict[str, object]:
    done = run(["-m", "dthreading.commands", "backup", str(file), "--json"], cluster.client_environment(), COMMAND_S)
    assert done.returncode == 0, done.stderr
    return dict(json.loads(done.stdout))


def server(*arguments: str) -> subprocess.CompletedProcess[str]:
    return run(["-m", "replicas.cli", *arguments], {}, COMMAND_S)


def restored(cluster: Cluster, file: Path, node: Node, new: Path) -> None:
    """Stops the group, and starts a group of one from the backup at a member's address."""
    cluster.kill()
    done = server("--restore", str(file), "--data-dir", str(new), "--listen", node.address)
    assert done.returncode == 0, done.stderr
    cluster.nodes.remove(node)
    cluster.nodes.insert(0, node)
    node.data, cluster.terms.formed_with = new, ""
    node.start()


@pytest.fixture
def three(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(3, directory=tmp_path / "cluster") as cluster:
        yield cluster


def puts(client: Raw, queues: list[int], number: int) -> None:
    for queue in queues:
        client.call(queue, "put", True, b"%d" % number, None)


def test_backup_is_consistent_under_concurrent_writes(three: Cluster, tmp_path: Path) -> None:
    """A client puts each number into one queue and then into another. The restored group has no sessions: their
    holds are released and their unacknowledged items are back.
    """
    file, node, stopped = tmp_path / "backup", three.nodes[1], threading.Event()

    def work() -> None:
        with three.client() as client:
            client.open(600_000)
            queues = [client.attach("Queue", name, 0, False) for name in ("first", "second")]
            for number in range(1_000_000):
                if stopped.is_set():
                    break
                puts(client, queues, number)

    with three.client() as client:
        client.open(600_000)
        fence = client.call(client.attach("Lock", "held"), "acquire", True, 1)
        client.call(client.attach("Event", "set"), "set")
        given = client.attach("Queue", "given", 0, False)
        puts(client, [given], 7)
        client.call(given, "get", True, call_slot=1)
        worker = threading.Thread(target=work)
        worker.start()
        three.until(lambda: any(known["size"] > 10 for known in three.leader().ask("locks", "second")))
        told = backup(three, file)
        stopped.set()
        worker.join()
        nonce = client.nonce
    assert file.stat().st_mode & 0o777 == 0o600
    assert file.stat().st_size == told["bytes"]
    assert nonce not in file.read_bytes(), "whoever reads it must not be able to take a session over"

    restored(three, file, node, tmp_path / "new")
    with three.client(node) as client:
        client.open(600_000)
        first, second, given = (client.attach("Queue", name, 0, False) for name in ("first", "second", "given"))
        sizes = [client.call(queue, "qsize") for queue in (first, second)]
        assert 10 < sizes[1] <= sizes[0] <= sizes[1] + 1
        for queue, size in zip((first, second), sizes, strict=True):
            assert [client.call(queue, "get", True) for _ in range(size)] == [b"%d" % each for each in range(size)]
        assert client.call(given, "get", True) == b"7"
        assert client.call(client.attach("Event", "set"), "is_set") is True
        again = client.call(client.attach("Lock", "held"), "acquire", False, 1)
        assert again > fence + (RESTORE_AHEAD_S - 1) * FENCES_PER_S


def test_restored_group_does_not_reuse_session_ids(tmp_path: Path) -> None:
    """A program that moves to the new group relies on its session id to tell whether it still has its holds."""
    with Cluster(1, directory=tmp_path / "cluster") as cluster:
        backup(cluster, tmp_path / "backup")
        for _ in range(20):
            with cluster.client() as former:
                former.open()
        restored(cluster, tmp_path / "backup", cluster.nodes[0], tmp_path / "new")
        with cluster.client() as client:
            client.open()
            assert client.session > former.session


def test_snapshot_damaged_during_download_fails_that_backup_and_not_the_next(tmp_path: Path) -> None:
    count = 8
    with Cluster(1, directory=tmp_path / "cluster") as cluster:
        (node,) = cluster.nodes
        with cluster.client() as client:
            client.open(600_000)
            for number in range(count):
                client.call(client.attach("SimpleQueue", f"jobs {number}"), "put", True, bytes(PART_BYTES))
        with Raw(node.address, cluster.secret, ConnectorRole.ADMIN) as operator:
            operator.ask("backup.begin")
            cluster.until(lambda: operator.ask("backup.next"))
            with (node.data / "snapshot").open("r+b") as file:
                file.seek((count - 1) * PART_BYTES)
                file.write(b"damage")
            with pytest.raises(Refused, match="damaged while it was being sent: try again"):
                list(iter(lambda: operator.ask("backup.next"), b""))
        backup(cluster, tmp_path / "backup")
        assert b"damage" not in (tmp_path / "backup").read_bytes()
        assert node.stop() == 0
        assert server("--check", str(node.data)).returncode == 0


@pytest.mark.timeout(900)  # the larger case takes over six minutes on a slow, busy machine
@pytest.mark.parametrize(("size", "count"), [(3, 1_000), pytest.param(1, 100_000, marks=pytest.mark.deep)])
def test_restore_preserves_every_object(tmp_path: Path, size: int, count: int) -> None:
    """Objects are compared as clients see them.

    The large case has one replica. Three would starve each other on a small machine and keep electing leaders, and the
    command rightly fails if no leader confirms that the backup is current.
    """
    with Cluster(size, directory=tmp_path / "cluster") as cluster:
        file, node = tmp_path / "backup", cluster.nodes[0]
        with cluster.client(timeout_s=120) as client:
            client.open(600_000)
            each(client, count, "put", lambda number: (True, b"%d" % number, None))
            began = time.monotonic()
            backup(cluster, file)
            saved = time.monotonic()
        restored(cluster, file, node, tmp_path / "new")
        print(f"{count} objects: saved in {saved - began:.1f} s, restored in {time.monotonic() - saved:.1f} s")
        with cluster.client(node, timeout_s=120) as client:
            client.open(600_000)
            assert each(client, count, "get", lambda _: (True,)) == [b"%d" % number for number in range(count)]


def each(client: Raw, count: int, operation: str, arguments: Callable[[int], tuple[object, ...]]) -> list[object]:
    """Makes one call on each queue, and returns the answers."""
    answers: list[object] = []
    for start in range(0, count, CALL_SLOTS):
        numbers = range(start, min(start + CALL_SLOTS, count))
        calls = [
            Call(
                client.session,
                number - start,
                number + 1,
                client.attach("Queue", f"queue {number}", 0, False),
                operation,
                arguments(number),
                False,
            )
            for number in numbers
        ]
        client.say(*calls)
        replies: dict[int, object] = {}
        while not replies.keys() >= {call.number for call in calls}:
            reply = client.expect(Reply)  # a replica may say one twice
            replies[reply.number] = reply.value
        answers += [replies[call.number] for call in calls]
    return answers


@pytest.mark.deep
def test_clients_and_pickles_work_with_restored_group(three: Cluster, tmp_path: Path) -> None:
    """This covers holders, waiters, idle programs, and proxies in pickles and items. Former members exit."""
    holds = """
        import pickle
        lock = threading.Lock(name="lock")
        queue.Queue(name="kept").put(("a job", lock))
        lock.acquire()
        say(pickle.dumps(lock).hex())
        assert told() == "go"
        try:
            lock.release()
        except threading.LockLost:
            say("lost")
        queue.Queue(name="work").put("more")
        with lock:
            say("again")
    """
    rests = """
        import pickle
        say(threading.Lock(name="lock").locked())
        say(pickle.loads(bytes.fromhex(told())).name)
    """
    comes = """
        import pickle
        for lock in pickle.loads(bytes.fromhex(told())), queue.Queue(name="kept").get()[1]:
            with lock:
                assert threading.Lock(name="lock").locked()
        say(pickle.dumps(lock).hex())
    """
    file, (node, other, _) = tmp_path / "backup", three.nodes
    with Programs(three.client_environment(DTHREADING_LEASE="20"), tmp_path) as programs:
        holder = programs(holds, script="holds")
        pickled = holder.hears()
        resting = programs(rests, script="rests")
        waiter = programs("say(queue.Queue(name='work').get())", script="waits")
        resting.hears("True")
        three.until(lambda: any(known["waiters"] for known in three.leader().ask("locks", "work")))
        backup(three, file)
        restored(three, file, node, tmp_path / "new")
        holder.tell()
        holder.ends(says=("lost", "again"), complains="was restored as")
        waiter.ends(says=("more",), complains="was restored as")
        late = programs(comes, script="comes")
        late.tell(pickled)
        resting.tell(late.hears())
        resting.ends(says=("lock",), complains=None)
    other.options = ("--cluster", three.servers)
    other.start(wait=False)
    assert other.wait() == 6, other.log_text()
    assert "was made from one of its replicas or backups" in other.log_text()


def test_restore_rejects_invalid_backup_file(tmp_path: Path) -> None:
    file, new = tmp_path / "file", tmp_path / "new"
    whole = b"".join(sealed([Machine().dump()], "group", 1_800_000_000))
    file.write_bytes(whole)
    assert Backup.open(file).group == "group"
    for text, why in (
        (whole[:-1], "is damaged or cut short"),
        (whole[:40], "is damaged or cut short"),
        (whole[:60] + b"?" + whole[61:], "is damaged or cut short"),
        (b"a letter", "is no backup; `dthreading backup FILE` makes one"),
        (b"", "is no backup; "),
        (b"dthreading backup 2\n" + whole[20:], "is no backup that this version can read: it was made by a newer one"),
        (b"".join(sealed([b"\0\0\0\2\x91\x63"], "group", 1)), "holds no state of a group"),
    ):
        file.write_bytes(text)
        done = server("--restore", str(file), "--data-dir", str(new))
        assert done.returncode == 2
        assert f"{file} {why}" in done.stderr
        assert len(done.stderr.splitlines()) == 1
        assert not new.exists()


def test_part_of_a_backup_that_has_not_begun_is_refused() -> None:
    said: list[object] = []
    backups = Backups(
        MemoryStorage(),
        cast("SnapshotThread", None),
        cast("SnapshotProver", None),
        lambda _, message: said.append(message),
    )
    with pytest.raises(ProtocolError):
        backups.on_query(1, Query(1, "backup.next", ()), cast("Replica", None))
    assert not said


def test_backup_refused_before_any_entry_is_applied() -> None:
    """A snapshot of slot 0 would be taken for one that the disk has lost, and stop the replica."""
    said: list[object] = []
    backups = Backups(
        MemoryStorage(),
        cast("SnapshotThread", None),
        cast("SnapshotProver", None),
        lambda _, message: said.append(message),
    )
    new = cast("Replica", SimpleNamespace(machine=SimpleNamespace(applied=0)))
    backups.on_query(1, Query(1, "backup.begin", ()), new)
    assert said == [QueryAnswer(1, "it has not received any of the group's state yet")]


def test_checksum_is_independent_of_chunk_boundaries() -> None:
    whole = b"".join(sealed([b"state" * 100], "group", 1))
    for step in 1, 7, 31, 32, 33, 1000:
        checker = BackupChecker()
        for start in range(0, len(whole), step):
            checker.update(whole[start : start + step])
        assert checker.is_whole
        checker.update(b"x")
        assert not checker.is_whole


def test_backup_is_sent_in_full_size_parts() -> None:
    """A state is encoded record by record. There may be millions, and some are as large as a frame."""
    for records in [b"record"] * 500_000, [bytes(3 * PART_BYTES + 1)]:
        *parts, last = sealed(records, "group", 1)
        assert [len(part) for part in parts] == [PART_BYTES] * (sum(map(len, records)) // PART_BYTES)
        assert len(last) < PART_BYTES + CHECKSUM_BYTES


def test_fences_of_two_restores_do_not_overlap() -> None:
    """The first group is assumed to grant at the highest possible rate until the second is restored."""
    made_s = 1_800_000_000
    first = fence_floor(5, made_s)
    assert fence_floor(5, made_s + 60) >= first + 60 * FENCES_PER_S
    assert fence_floor(first, 0) == first + FENCE_LEAP, "a clock that is behind takes none back"
    assert fence_floor(5, 50 * made_s) < 2**53


def test_backup_that_finds_stored_snapshot_damaged_waits_for_a_new_one() -> None:
    def damaged_chunks() -> Iterator[bytes]:
        yield b"intact"
        raise SnapshotDamaged("a flipped bit")

    storage = Mock(snapshot=Mock(slot=5), is_snapshot_damaged=False, whole_snapshot=damaged_chunks)
    keeper = Mock(run_then=lambda job, then: then(job()))
    keeper.report_damage = lambda _: setattr(storage, "is_snapshot_damaged", True)
    core = Mock(paxos=Mock(chosen=5), unwritable=None)
    prover = Mock()
    said: list[object] = []
    backups = Backups(storage, keeper, prover, lambda _, message: said.append(message))
    backups.on_query(1, Query(1, "backup.begin", ()), core)
    backups.on_query(1, Query(2, "backup.next", ()), core)
    assert said == [QueryAnswer(1, 5), QueryAnswer(2, None)]
    core.request_snapshot.assert_called_once()
    prover.prove_stored.assert_not_called()


def test_backup_waits_for_its_proof_only_for_a_limited_time(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = Mock(wraps=time, monotonic=Mock(return_value=1000.0))
    monkeypatch.setattr(backup_sender, "time", clock)
    storage = MagicMock(snapshot=Mock(slot=5), is_snapshot_damaged=False)
    keeper = Mock(run_then=lambda job, then: then(job()))
    prover = Mock(prove_stored=lambda _: Mock(result=None))
    core = Mock(paxos=Mock(chosen=5))
    said: list[Any] = []
    backups = Backups(storage, keeper, prover, lambda _, message: said.append(message))
    backups.on_query(1, Query(1, "backup.begin", ()), core)
    for waited_s in PROOF_WAIT_S - 1, PROOF_WAIT_S + 1:
        clock.monotonic.return_value = 1000.0 + waited_s
        backups.on_query(1, Query(2, "backup.proof", ()), core)
    _, waiting, given_up = said
    assert waiting.value is None
    assert given_up.value == {"faults": [], "hindrance": f"the attempt takes more than {PROOF_WAIT_S:g} s"}
