# SPDX-License-Identifier: Apache-2.0
"""A restored group has all its data in its snapshot, and no log that would show the loss of that file."""

from pathlib import Path

import pytest

from replicas.daemon.disk.data_directory import open_storage
from replicas.daemon.disk.new_group import make_group
from replicas.daemon.process.exits import FatalError
from replicas.daemon.settings.options import parse
from replicas.machine.core import Machine
from replicas.paxos.values import Configuration, Member
from tests.replicas.machine.harness import settings_of


def test_restored_group_that_has_lost_its_snapshot_before_its_first_start_is_refused(tmp_path: Path) -> None:
    former = Configuration("former", 1, (Member(1, "127.0.0.1:1", b"incarnation"),), settings_of())
    make_group(Machine(former), former.cluster, 1000, tmp_path, "127.0.0.1:1")
    options = parse(["--data-dir", str(tmp_path)], {})
    with open_storage(options) as storage:
        assert storage.snapshot is not None
    (tmp_path / "snapshot").unlink()
    with pytest.raises(FatalError, match="is damaged: its snapshot is gone"), open_storage(options):
        pass
