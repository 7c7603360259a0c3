# SPDX-License-Identifier: Apache-2.0
"""The commands that `dthreading up` sends to one host, given that host's state."""

import hashlib
import json
import re
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from replicas.installing.remote.hosts_file import read_plan
from replicas.installing.remote.remote_host import SKEW_MAX_S, RemoteHost
from replicas.installing.remote.ssh import LOGIN_FAILED, json_in
from replicas.installing.remote.survey import Facts, platform_tags
from replicas.installing.systemd_service import StepFailed

FOLDER, UNIT = "/replica", "dthreading-7450.service"
NEW = Facts(FOLDER, "/bin/python3", "3.15", *platform_tags(), {}, [], "", {}, *[False] * 6)


class FakeHost:
    """Answers the Python calls from its attributes, and records all other commands instead of running them."""

    def __init__(self, folder: Path) -> None:
        (folder / "secret").write_text("a" * 64)
        (folder / "hosts.toml").write_text('secret-file = "secret"\n[one]\naddress = "127.0.0.1"')
        plan = read_plan(str(folder / "hosts.toml"))
        self.remote = RemoteHost(plan.hosts[0], plan, self._run)
        self.facts, self.secret_file = NEW, plan.secret_file
        self.files: dict[str, str] = {}
        self.commands: list[str] = []
        self.leftovers: list[int] = []
        self.clock_ahead_s = 0.0
        self.failure: tuple[int, bytes] | None = None

    def having(self, **facts: Any) -> RemoteHost:
        self.facts = self.facts._replace(**facts)
        self.remote.refresh()
        return self.remote

    def _run(self, command: Sequence[str], stdin: bytes) -> subprocess.CompletedProcess[bytes]:
        if self.failure is not None:
            return subprocess.CompletedProcess(command, self.failure[0], b"", self.failure[1])
        if call := re.search(rb"print\(json\.dumps\((\w+)\(", stdin):
            results = {
                b"facts": self.facts._replace(files=self.files)._asdict(),
                b"problems": {"problems": [], "time": time.time() + self.clock_ahead_s},
                b"find": {"processes": self.leftovers},
                b"stop": {"processes": self.leftovers},
            }
            return subprocess.CompletedProcess(command, 0, json.dumps(results[call[1]]).encode(), b"")
        if stdin:
            name = command[-1].removeprefix(f"{FOLDER}/")
            self.files[name] = hashlib.sha256(stdin).hexdigest()
            command = ("write", name)
        self.commands.append(" ".join(command))
        return subprocess.CompletedProcess(command, 0, b"", b"")


@pytest.fixture
def host(tmp_path: Path) -> FakeHost:
    return FakeHost(tmp_path)


@pytest.mark.parametrize(
    ("output", "expected"),
    [('{"a": 1}', {"a": 1}), ('{banner}\n{\n "a": 1}\nbye', {"a": 1}), ('{"a": ', None), ("nothing", None)],
)
def test_json_in_skips_surrounding_output(output: str, expected: Any) -> None:
    assert json_in(output) == expected


@pytest.mark.parametrize(
    ("failure", "error"),
    [
        ((LOGIN_FAILED, b"a banner\nPermission denied"), "`ssh one` fails: Permission denied"),
        ((99, b""), "it has no Python of 3.15 or later: install one, or set `python` in the hosts file"),
        ((0, b""), "`ssh one` cannot inspect the host: exit code 0"),
    ],
)
def test_failed_refresh_is_only_problem_until_next_refresh(
    host: FakeHost, failure: tuple[int, bytes], error: str
) -> None:
    host.failure = failure
    assert host.having().find_problems([]) == [error]
    host.failure = None
    assert host.having().find_problems([]) == []


@pytest.mark.parametrize("sign", [1, -1])
def test_wrong_clock_is_problem(host: FakeHost, sign: int) -> None:
    host.clock_ahead_s = sign * 100 * SKEW_MAX_S
    (problem,) = host.having().find_problems([])
    assert problem.startswith("its clock is ")


def test_configure_writes_only_files_that_differ(host: FakeHost) -> None:
    remote = host.having()
    remote.configure({})
    assert host.files.keys() == {"secret", "server.toml", "bin/dthreading", "bin/dthreading-server", "version"}
    assert not remote.is_outdated
    host.commands.clear()
    host.secret_file.write_text("b" * 64)
    assert remote.is_outdated
    remote.configure({})
    assert host.commands == ["write secret"]


def test_configure_removes_only_other_bundles(host: FakeHost) -> None:
    host.having(bundles=[host.having().bundle.name, "dthreading-old"]).configure({})
    assert host.commands[-1] == f"rm -rf {FOLDER}/lib/dthreading-old"


@pytest.mark.parametrize("lingers", [False, True])
def test_start_with_systemd_enables_lingering_if_needed(host: FakeHost, lingers: bool) -> None:
    host.having(has_systemd=True, lingers=lingers).start()
    assert host.commands == [
        *([] if lingers else ["loginctl enable-linger"]),
        f"systemctl --user enable {FOLDER}/{UNIT}",
        f"systemctl --user restart --no-block {UNIT}",
    ]


def test_stop_without_systemd_uses_any_complete_bundle(host: FakeHost) -> None:
    host.having(is_started=True, bundles=["dthreading-half.new", "dthreading-old"]).stop()
    (command,) = host.commands
    assert command.startswith(f"env PYTHONPATH={FOLDER}/lib/dthreading-old ")
    assert command.endswith(f".background stop {FOLDER}")


def test_stop_of_stopped_replica_changes_nothing(host: FakeHost) -> None:
    host.having().stop()
    assert (host.commands, host.remote.is_changed) == ([], False)


def test_leftover_process_counts_as_running_and_must_end(host: FakeHost) -> None:
    host.leftovers = [4711]
    assert host.having().facts.is_running
    with pytest.raises(StepFailed, match="one: the process 4711 does not end"):
        host.remote.stop()


def test_retire_stops_replica_and_then_renames_its_data(host: FakeHost) -> None:
    host.having(has_systemd=True, is_started=True, has_data=True).retire()
    stop, rename = host.commands
    assert stop == f"systemctl --user stop {UNIT}"
    assert rename.startswith(f"mv -T {FOLDER}/data {FOLDER}/data-")


def test_failed_step_names_host(host: FakeHost) -> None:
    remote = host.having(has_systemd=True)
    host.failure = 1, b"no bus"
    with pytest.raises(StepFailed, match=r"^one: `loginctl enable-linger` has failed: no bus"):
        remote.start()
