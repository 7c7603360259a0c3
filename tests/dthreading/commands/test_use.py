# SPDX-License-Identifier: Apache-2.0
"""`dthreading use`, and what `dthreading lock` says without servers."""

import json
import os
import subprocess
import sys
import tomllib

import pytest

from dthreading._client.settings import config
from dthreading.commands.cli import main
from dthreading.wire.auth.keys import make_keys
from replicas import cli
from replicas.daemon.settings import options
from replicas.daemon.settings.address import BadOptions
from replicas.installing.remote.hosts_file import read_plan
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


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_use_keeps_lines_after_unicode_line_separator(host, newline):
    """U+2028 ends a line for `str.splitlines`, but not in TOML."""
    text = "# pasted\u2028from a page\nlease = 5\n"
    write(host.user, "")
    host.user.write_text(text, encoding="utf-8", newline=newline)
    assert main(["use", "b:2"]) == 0
    assert host.user.read_bytes().decode() == f'{text}servers = "b:2"\n'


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


@pytest.mark.parametrize(
    ("words", "warning"),
    [
        ("--secret-file good", ""),
        ("--secret-file missing", "missing does not exist"),
        ("--secret-file open", "can be read by others"),
        ("--secret-file .", "cannot be read"),
        ("--secret-file good --system", "only its owner may read"),
        ("--tls-cert good --tls-ca missing", "missing does not exist"),
        ("", ".config/dthreading/secret cannot be read"),
    ],
)
@pytest.mark.usefixtures("host")
def test_use_warns_of_credentials_that_programs_could_not_use(capsys, monkeypatch, tmp_path, words, warning):
    monkeypatch.chdir(tmp_path)
    for name in ("good", "open"):
        make_keys(tmp_path / name)
    (tmp_path / "open").chmod(0o644)
    assert main(["use", "a:1", *words.split()]) == 0
    errors = capsys.readouterr().err
    assert warning in errors if warning else not errors


def test_use_undo_removes_what_use_wrote_and_keeps_the_rest(host, capsys):
    assert main(["use", "--undo"]) == 0
    assert "names no group" in capsys.readouterr().out
    assert not host.user.exists()
    write(host.user, "lease = 5  # short\n")
    assert main(["use", "a:1", "--namespace", "shop", "--secret-file", "/s"]) == 0
    assert main(["use", "--undo", "--namespace", "shop"]) == 2
    assert main(["use", "--undo"]) == 0
    assert host.user.read_text() == "lease = 5  # short\n"
    assert config.current().embedded


KEY = "c0ffee15" * 8
PASTED = {
    "secret": KEY,
    "quoted": f'"{KEY.upper()}\n"',
    "wrapped": f"{KEY[:60]}\n{KEY[60:]}",
    "grant": f"group=5f id=a role=client namespace=a/b* {KEY}",
    "made absolute": f"/home/ada/{KEY}",
    "private key": f"-----BEGIN PRIVATE KEY-----\n{KEY[:40]}/x\n-----END PRIVATE KEY-----",
}


@pytest.mark.parametrize("pasted", PASTED.values(), ids=PASTED)
def test_pasted_secret_is_neither_printed_nor_stored(host, capfd, monkeypatch, tmp_path, pasted):
    monkeypatch.chdir(tmp_path)
    for words in ("config --secret-file", "status --tls-cert a --tls-key", "use a:1 --secret-file", "secret"):
        assert main([*words.split(), pasted]) == 2
    for variable in ("DTHREADING_SECRET_FILE", "DTHREADING_TLS_KEY", "DTHREADING_CONFIG"):
        with monkeypatch.context() as patch:
            patch.setenv(variable, pasted)
            assert main(["config"]) == main(["use", "a:1"]) == 2
    for words in ("--secret-file", "--tls-key", "--config", "install --dry-run --secret-file"):
        assert cli.main([*words.split(), pasted]) == 2
    with monkeypatch.context() as patch:
        patch.setenv("DTHREADING_SECRET_FILE", pasted)
        with pytest.raises(BadOptions, match="is a secret itself"):
            options.parse([], os.environ)
    assert not list(tmp_path.iterdir())
    write(host.user, f"secret-file = {json.dumps(pasted)}")
    assert main(["config"]) == 2
    with pytest.raises(BadOptions, match="is a secret itself"):
        read_plan(str(host.user))
    printed = "".join(capfd.readouterr())
    assert printed.count("is a secret itself") == 15
    assert KEY[:16] not in printed.lower()


@pytest.mark.usefixtures("host")
def test_path_named_after_a_digest_is_no_secret(tmp_path):
    (tmp_path / KEY).touch()
    for path in (f"/var/{KEY}/secret", f"/var/{KEY}.pem", str(tmp_path / KEY)):
        config.configure(secret=path)
        assert config.current().secret == path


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
