# SPDX-License-Identifier: Apache-2.0
"""Objects that version 0.2.0 has left in a folder of their project."""

from replicas.migration.legacy_names import former_namespace
from tests.client_files import write
from tests.replicas.daemon.embedded.test_projects import attach, wanted
from tests.replicas.machine.harness import Bench


def test_only_a_single_object_of_a_former_project_moves(tmp_path):
    for file in "manage.py", "commands/a.py", "tools/a.py", "other/requirements.txt":
        write(tmp_path / file, "")
    bench = Bench()
    old, new = bench.open(), bench.open()
    attach(old, tmp_path / "other")
    assert former_namespace(bench.machine, wanted(new, tmp_path)) is None
    attach(old, tmp_path / "commands")
    assert former_namespace(bench.machine, wanted(new, tmp_path)) == str(tmp_path / "commands")
    attach(old, tmp_path / "tools")
    assert former_namespace(bench.machine, wanted(new, tmp_path)) is None
