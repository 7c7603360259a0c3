# SPDX-License-Identifier: Apache-2.0
"""`dthreading use` and `dthreading config`, and what `dthreading lock` says without servers."""

import json
import os
import subprocess
import sys
import tomllib

from dthreading._client.settings import config
from dthreading.commands.cli import main
from tests.client_files import write
from tests.cluster import ROOT
from tests.system.programs import end_embedded


def test_use_writes_what_a_program_without_variables_needs(host, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    os.environ["DTHREADING_NAMESPACE"] = 'the "shop"'
    assert main(["use", "tcp://a:1,b:2,", "--secret-file", "secret"]) == 0
    assert tomllib.loads(host.user.read_text()) == {
        "servers": "a:1,b:2", "namespace": 'the "shop"', "secret-file": str(tmp_path / "secret"),
    }  # fmt: skip
    assert config.current().servers == ("a:1", "b:2")


def test_use_keeps_other_lines_and_replaces_credentials(host):
    write(host.user, '# ours\nServers = [\n  "a:1",\n]\nlease = 5  # short\ntls_cert = "me.pem"')
    assert main(["use", "b:2", "--secret-file", "/s"]) == 0
    assert host.user.read_text() == '# ours\nservers = "b:2"\nlease = 5  # short\nsecret-file = "/s"\n'


def test_use_system_is_readable_by_all_users(host):
    before = os.umask(0o077)
    try:
        assert main(["use", "--system", "a:1"]) == 0
    finally:
        os.umask(before)
    assert [path.stat().st_mode & 0o777 for path in (host.system, host.system.parent)] == [0o644, 0o755]
    assert not host.user.exists()


def test_use_with_invalid_servers_or_file_changes_nothing(host, capsys):
    assert main(["use", "a:port"]) == 2
    assert not host.user.exists()
    write(host.user, "servers = ")
    assert main(["use", "a:1"]) == 2
    assert host.user.read_text() == "servers = "
    assert "correct the file or remove it" in capsys.readouterr().err


def test_use_says_which_programs_will_not_see_the_file(host, capsys, tmp_path):
    os.environ.update(XDG_CONFIG_HOME=str(tmp_path / "xdg"), DTHREADING_SERVERS="other:1")
    assert main(["use", "a:1"]) == 0
    errors = capsys.readouterr().err
    assert "do not pass XDG_CONFIG_HOME on" in errors
    assert "DTHREADING_SERVERS is set here" in errors


def test_config_shows_each_source(host, capsys):
    write(host.system, 'servers = "a:1"')
    os.environ["DTHREADING_LEASE"] = "5s"
    assert main(["config", "--secret-file", "/s"]) == 0
    rows = [line.split() for line in capsys.readouterr().out.splitlines()]
    for row in (
        ["servers", "a:1", str(host.system)],
        ["lease", "5", "DTHREADING_LEASE"],
        ["patience", "2", "default"],
        ["secret-file", "/s", "--secret-file"],
        ["Group:", "a:1"],
    ):
        assert row in rows


def test_config_shows_the_namespaces_of_a_file(host, capsys):
    write(host.home / "shop/pyproject.toml", "")
    write(host.home / "shop/tools/job.py", "")
    assert main(["config", "--json", "~/shop/tools/job.py"]) == 0
    shown = json.loads(capsys.readouterr().out)
    assert shown["embedded"]
    assert (shown["namespace"], shown["unnamed_namespace"]) == (f"{host.home}/shop", f"{host.home}/shop/tools/job.py")
    assert main(["config", "~/shop/missing.py"]) == 2


def test_lock_without_servers_warns_unless_local_or_in_a_namespace(tmp_path):
    def errors_of(*options):
        command = [sys.executable, "-m", "dthreading", "lock", *options, "report", "--", "true"]
        environment = {"HOME": str(tmp_path), "PYTHONPATH": str(ROOT), "PATH": os.defpath}
        return subprocess.run(command, env=environment, capture_output=True, text=True, check=True, timeout=60).stderr

    try:
        assert "'report' holds on this host only" in errors_of()
        assert errors_of("--namespace", "jobs") == ""
        write(tmp_path / ".config/dthreading/client.toml", f'servers = "unix:{tmp_path}/nobody"')
        assert errors_of("--local", "--wait", "30s") == ""
    finally:
        end_embedded(tmp_path)
