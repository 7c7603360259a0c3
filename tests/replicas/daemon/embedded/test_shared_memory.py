# SPDX-License-Identifier: Apache-2.0
"""What the embedded replica counts as a change, and the file in which it does so."""

import errno
import os
from pathlib import Path

import pytest

from dthreading._client.transport.read_cache import map_counts
from dthreading.wire.kinds.containers import pack_strings
from dthreading.wire.messages import Close, Ended, QueryAnswer
from dthreading.wire.shared_memory import index_of
from replicas.daemon.embedded import shared_memory
from replicas.daemon.embedded.embedded_daemon import EmbeddedDaemon
from replicas.objects.containers import large_changes
from replicas.replica.output import ReplicaOutput

HOUR_US = 3600 * 10**6


class Reader:
    """A client of the Dict "prices" that has mapped the counts."""

    def __init__(self, running):
        self.running, self.client = running, running.client()
        self.handle = self.client.attach("Dict", "prices")
        self.call("size")
        self.path, self.token = self.client.take(QueryAnswer).value
        self.counts = map_counts(self.path, self.token)

    def call(self, *arguments):
        return self.client.call(self.handle, *arguments)

    def is_counted(self, action, *arguments):
        before = self.counts[index_of("prices")]
        action(*arguments)
        return self.counts[index_of("prices")] != before


@pytest.fixture
def start(start_daemon, tmp_path):
    return lambda: start_daemon("--embedded", str(tmp_path), cls=EmbeddedDaemon)


@pytest.fixture
def reader(start):
    return Reader(start())


def test_write_is_counted_before_its_answer(reader):
    assert reader.is_counted(reader.call, "store", b"stea", b"m1", None)


def test_reads_and_other_objects_are_not_counted(reader):
    assert not reader.is_counted(reader.call, "size")
    assert not reader.is_counted(reader.client.call, reader.client.attach("Event", "stop"), "set")
    assert not reader.is_counted(reader.client.acquire, "prices", "another namespace")
    assert not [message for message in reader.client.received if isinstance(message, QueryAnswer)]


def test_read_is_counted_while_an_entry_may_expire(reader):
    reader.call("store_for", b"stea", HOUR_US, b"m1", None)
    assert reader.is_counted(reader.call, "entry", b"stea", True)
    assert reader.is_counted(reader.call, "size")


def test_wait_at_an_event_that_is_set_brings_the_offer_and_is_not_counted(reader):
    client = reader.running.client()
    event = client.attach("Event", "prices", namespace="gates")  # which has the same count as the Dict
    client.call(event, "set")
    assert not reader.is_counted(client.call, event, "wait", 1)
    assert client.take(QueryAnswer).value == (reader.path, reader.token)


def test_change_in_parts_is_counted_before_its_answer(reader, monkeypatch):
    monkeypatch.setattr(large_changes, "AT_ONCE", 1)
    assert reader.is_counted(reader.call, "update", pack_strings([b"sa", b"m1", b"sb", b"m2"]), False)


def test_deletion_is_counted(reader):
    assert reader.is_counted(reader.running.operator().query, "delete", "test", "prices")


def test_end_of_the_readers_session_is_counted(reader):
    """Only then can the object be reset, or end with its run."""
    assert reader.is_counted(lambda: (reader.client.write(Close(reader.client.session)), reader.client.take(Ended)))


def test_stop_of_the_replica_is_counted(reader):
    assert reader.is_counted(reader.running.loop.call, reader.running.daemon.close)


def test_every_read_is_counted_once_another_replica_has_joined(reader, monkeypatch, tmp_path):
    daemon, output = reader.running.daemon, ReplicaOutput()
    monkeypatch.setattr(daemon.peers, "link", lambda _: None)
    output.links = {2: f"unix:{tmp_path}/2"}
    assert reader.is_counted(daemon._carry_out_rare_actions, daemon.core, output)
    assert reader.is_counted(reader.call, "size")


def test_file_with_another_token_or_size_is_not_used(reader, tmp_path):
    (tmp_path / "short").write_bytes(bytes(8))
    assert map_counts(reader.path, reader.token + 1) is None
    assert map_counts(bytes(tmp_path / "short"), 0) is None
    assert map_counts(bytes(tmp_path / "missing"), 0) is None


def test_file_outside_linux_replaces_stale_ones_and_is_removed_at_the_end(start, monkeypatch, tmp_path):
    monkeypatch.setattr(shared_memory, "IS_LINUX", False)
    (tmp_path / "counts-of-a-killed-replica").touch()
    reader = Reader(start())
    assert list(tmp_path.glob("counts-*")) == [Path(os.fsdecode(reader.path))]
    assert reader.is_counted(reader.call, "store", b"stea", b"m1", None)
    reader.running.loop.call(reader.running.daemon.close)
    assert not list(tmp_path.glob("counts-*"))


@pytest.mark.parametrize("room", [0, 4096])
def test_replica_on_a_full_disk_serves_without_counts(start, monkeypatch, room):
    def write(descriptor, data, write=os.write):
        if not room:
            raise OSError(errno.ENOSPC, "No space left on device")
        return write(descriptor, data[:room])

    with monkeypatch.context() as patch:
        patch.setattr(os, "write", write)
        running = start()
    client = running.client()
    stop = client.attach("Event", "stop")
    client.call(stop, "set")
    assert client.call(stop, "is_set") is True
    assert not [message for message in client.received if isinstance(message, QueryAnswer)]
