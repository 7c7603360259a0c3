# SPDX-License-Identifier: Apache-2.0
"""The fence floor that a start logs after an end with an open journal."""

from contextlib import closing
from pathlib import Path

from replicas.daemon.disk.data_directory import open_storage
from replicas.daemon.settings.options import parse
from replicas.machine.core import Machine
from replicas.objects.machine_limits import Limits
from replicas.paxos.values import Configuration, EntryKind, Member, encode_configuration
from replicas.replica.members.known_peers import Admission
from replicas.storage import JournalMark, Storage
from replicas.storage.disk import Directory
from replicas.storage.journal import KEY_BYTES
from tests.replicas.storage.harness import INCARNATION, SEGMENT_BYTES, accepted

GENESIS = Configuration("group", 1, (Member(1, "a:1", INCARNATION),), Limits(machine_version=4).to_settings())


def test_any_server_skips_reserved_fences_once_and_keeps_the_latest_settings(tmp_path: Path) -> None:
    upgraded = GENESIS._replace(epoch=2, settings=Limits(machine_version=5).to_settings())
    with closing(Storage.open(Directory(tmp_path), segment_bytes=SEGMENT_BYTES)) as storage:
        storage.format(INCARNATION)
        storage.form(Admission(1, GENESIS, ()).encode())
        storage.sync([accepted(1, encode_configuration(upgraded), kind=EntryKind.CONFIGURATION)])
        storage.write_journal([accepted(2)], JournalMark(b"k" * KEY_BYTES, fence_limit=700))
    for _ in range(2):
        machine = Machine(GENESIS)
        with open_storage(parse(["--data-dir", str(tmp_path)], {})) as storage:
            for entry in storage.recovered.durable.entries:
                machine.apply(entry)
        assert (machine.applied, machine.fence, machine.limits.machine_version) == (3, 700, 5)
