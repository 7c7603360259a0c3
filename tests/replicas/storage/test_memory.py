# SPDX-License-Identifier: Apache-2.0
"""MemoryStorage has the interface of Storage but persists nothing."""

import inspect

import pytest

from replicas.paxos.values import Durable
from replicas.storage import Identity, MemoryStorage, Recovered, SnapshotFileWriter, Storage
from replicas.storage.memory import MemorySnapshotWriter
from tests.replicas.storage.harness import accepted

DISK_METHODS = {
    "append_chosen",
    "close_journal",
    "describe_damage",
    "omit_clean_stop",
    "rewind_journal",
    "write_journal",
}
"""Only a replica with a disk has a journal and an end mark, or can be damaged."""


@pytest.mark.parametrize(("real", "memory"), [(Storage, MemoryStorage), (SnapshotFileWriter, MemorySnapshotWriter)])
def test_memory_storage_has_same_interface_as_storage(real: type, memory: type) -> None:
    for name, method in inspect.getmembers(real, inspect.isfunction):
        if not name.startswith("_") and name not in DISK_METHODS:
            theirs = inspect.signature(getattr(memory, name)).parameters
            assert list(theirs) == list(inspect.signature(method).parameters), name


def test_memory_storage_keeps_identity_but_no_log() -> None:
    storage = MemoryStorage()
    assert storage.recovered == Recovered(Durable(), rot=None)
    storage.format(b"i" * 16)
    storage.form(b"formation")
    assert storage.identity == Identity(b"i" * 16, b"formation")
    storage.sync([accepted(1)])
    assert not storage.prepare()
    assert storage.log_bytes == 0
    storage.close()
