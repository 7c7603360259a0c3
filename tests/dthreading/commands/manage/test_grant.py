# SPDX-License-Identifier: Apache-2.0
"""`dthreading grant` as documented: output redirected to a file, under the usual umask."""

import os
import stat
import sys
from pathlib import Path

import pytest

from dthreading.commands.cli import main
from dthreading.wire.auth.keys import load_keys, make_keys
from tests.cluster import Cluster
from tests.dthreading.commands.harness import ask


@pytest.mark.usefixtures("host")
def test_grant_redirected_to_file_gets_mode_600(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Programs would refuse a file that others can read."""
    secret, target = tmp_path / "secret", tmp_path / "orders.secret"
    make_keys(secret)
    former = os.umask(0o022)
    try:
        with target.open("w") as file:
            monkeypatch.setattr(sys, "stdout", file)
            assert main(["grant", "--namespace", "orders*", "--secret-file", str(secret)]) == 0
    finally:
        os.umask(former)
    assert stat.S_IMODE(target.stat().st_mode) == 0o600
    assert load_keys(target).first.grant


def test_operator_grant_with_namespace_sees_status_but_makes_no_backup(tmp_path: Path) -> None:
    grant = tmp_path / "grant"
    grant.touch(0o600)
    with Cluster(1) as cluster:
        grant.write_text(ask(cluster, "grant", "--role", "operator", "--namespace", "orders*").stdout)
        assert ask(cluster, "status", "--secret-file", str(grant)).returncode == 0
        refused = ask(cluster, "backup", str(tmp_path / "backup"), "--secret-file", str(grant))
        assert (refused.returncode, "a backup concerns the whole group" in refused.stderr) == (2, True)


def test_revocation_outlasts_its_line_and_a_restart(tmp_path: Path) -> None:
    grant = tmp_path / "grant"
    grant.touch(0o600)
    with Cluster(1) as cluster:
        grant.write_text(ask(cluster, "grant", "--role", "operator", "--id", "leaked").stdout)
        secret = Path(cluster.client_environment()["DTHREADING_SECRET_FILE"])
        original = secret.read_text()
        secret.write_text(original + "revoked leaked\n")
        cluster.until(lambda: "has revoked leaked" in ask(cluster, "status").stdout)
        assert ask(cluster, "lock", "later", "--", sys.executable, "-V").returncode == 0  # the log has it by now
        cluster.stop()
        secret.write_text(original)
        cluster.start()
        cluster.until(lambda: "has revoked leaked" in ask(cluster, "status").stdout)
        assert "the grant leaked was revoked" in ask(cluster, "locks", "--secret-file", str(grant)).stderr


@pytest.mark.usefixtures("host")
def test_grant_with_closed_output_does_not_crash(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    secret = tmp_path / "secret"
    make_keys(secret)
    monkeypatch.setattr(sys, "stdout", None)
    assert main(["grant", "--namespace", "orders*", "--secret-file", str(secret)]) == 0
