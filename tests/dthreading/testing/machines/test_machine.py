# SPDX-License-Identifier: Apache-2.0
"""Running commands on one machine, and copying files to and from it."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from dthreading.testing.machines import Machines


def test_run_waits_for_command_and_raises_on_failure(machines: Machines) -> None:
    web = machines("web")
    assert web.run("cat", input="x" * 200_000).stdout == "x" * 200_000
    failing = ("sh", "-c", "echo $WHY >&2; exit 3")
    with pytest.raises(subprocess.CalledProcessError, match="status 3") as failed:
        web.run(*failing, env={"WHY": "no stock"})
    assert failed.value.stderr == "no stock\n"
    assert web.run(*failing, check=False).returncode == 3
    machines.check()
    machines.timeout = 0.05
    with pytest.raises(TimeoutError, match=r"web.4 has not ended after 0.05 s \(machines.timeout\)"):
        web.run("sleep", "3600")
    with pytest.raises(TimeoutError, match=r"web.5 has not printed 'no' after 0.05 s"):
        web.start("sh", "-c", "while echo yes; do sleep 0.01; done").wait_for("no")


def test_programs_inherit_import_path_of_test(
    machines: Machines, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "site-packages").mkdir()
    (tmp_path / "site-packages" / "shop.py").write_text("print('open')")
    monkeypatch.syspath_prepend(tmp_path / "site-packages")
    monkeypatch.chdir(tmp_path)
    web = machines("web")
    assert web.run("python", "-m", "shop").stdout == web.run("python", "site-packages/shop.py").stdout == "open\n"


def test_put_and_get_copy_files(machines: Machines, tmp_path: Path) -> None:
    one, two = machines("one", "two")
    (tmp_path / "orders").write_text("b\na\n")
    one.put(tmp_path / "orders")
    one.run("sort", "-o", "sorted", "orders")
    assert one.get("sorted", tmp_path).read_text() == "a\nb\n"
    assert not list(two.folder.iterdir())
