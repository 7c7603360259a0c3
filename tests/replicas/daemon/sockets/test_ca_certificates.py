# SPDX-License-Identifier: Apache-2.0
"""Authentication with an operator's own CA: the rights of each certificate, and errors in the files."""

import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from dthreading.wire.auth.keys import Certificates
from replicas.daemon.sockets.credentials import CertificateFiles
from tests.cluster import ROOT, Cluster
from tests.replicas.daemon.certificate_authority import Authority

NAMES = """
# who may do what
name=replica role=peer
name=orders-* role=client namespace=orders*
name=ada role=operator
"""

LOCK = """
import dthreading
try:
    with dthreading.Lock(name="x"):
        print("locked")
except dthreading.DThreadingError as error:
    print(type(error).__name__, error)
"""


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("authority"))


@pytest.fixture(scope="module")
def three(authority: Authority) -> Iterator[Cluster]:
    """Three replicas with issued certificates. They also have a secret, for the test's own queries."""
    names = authority.folder / "names"
    names.write_text(NAMES)
    options = ("--tls-cert", str(authority.issue("replica", "127.0.0.1")), "--tls-ca", str(authority.file))
    with Cluster(3, memory=True, options=(*options, "--tls-names", str(names))) as cluster:
        yield cluster


def environment(cluster: Cluster, authority: Authority, certificate: Path, **more: str) -> dict[str, str]:
    """The environment of a program that has this certificate and no secret."""
    own = {"DTHREADING_TLS_CERT": str(certificate), "DTHREADING_TLS_CA": str(authority.file)}
    return cluster.client_environment(**own, DTHREADING_SECRET_FILE="/nowhere", **more)


def result_of(environment: dict[str, str]) -> str:
    command = [sys.executable, "-W", "error", "-c", LOCK]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=True, timeout=60).stdout


def test_certificate_grants_rights_listed_in_names_file(three: Cluster, authority: Authority) -> None:
    orders = authority.issue("orders-1")
    assert result_of(environment(three, authority, orders, DTHREADING_NAMESPACE="orders")) == "locked\n"
    refused = result_of(environment(three, authority, orders, DTHREADING_NAMESPACE="billing"))
    assert refused.startswith("NotAllowed")
    assert "the certificate of 'orders-1' is for the namespace orders*" in refused


def test_certificate_of_program_that_expires_soon_is_logged(three: Cluster, authority: Authority) -> None:
    for name, days in (("orders-sound", 365), ("orders-ending", 0.1)):
        certificate = authority.issue(name, days=days)
        assert result_of(environment(three, authority, certificate, DTHREADING_NAMESPACE="orders")) == "locked\n"
    three.until(lambda: any("the certificate of 'orders-ending'" in node.log_text() for node in three.nodes))
    assert not any("the certificate of 'orders-sound'" in node.log_text() for node in three.nodes)


def test_certificate_missing_from_names_file_is_refused(three: Cluster, authority: Authority) -> None:
    refused = result_of(environment(three, authority, authority.issue("unlisted")))
    assert "the certificate of 'unlisted' is in no line" in refused


def test_certificate_from_another_ca_is_refused(three: Cluster, authority: Authority, tmp_path: Path) -> None:
    other = Authority(tmp_path)
    refused = result_of(environment(three, authority, other.issue("ada"), DTHREADING_LEASE="2"))
    assert refused.startswith("NotAuthenticated")
    assert "does not trust our certificate" in refused


def test_client_refuses_untrusted_replica_certificate(three: Cluster, authority: Authority, tmp_path: Path) -> None:
    """The client trusts another authority."""
    ada = authority.issue("ada")
    refused = result_of({**environment(three, authority, ada), "DTHREADING_TLS_CA": str(Authority(tmp_path).file)})
    assert refused.startswith("NotAuthenticated")
    assert "its certificate is not trusted" in refused


def test_status_command_requires_operator_certificate(three: Cluster, authority: Authority) -> None:
    command = [sys.executable, "-m", "dthreading.commands", "status"]
    for name, code in (("ada", 0), ("orders-1", 1)):
        known = environment(three, authority, authority.issue(name))
        done = subprocess.run(command, env=known, cwd=ROOT, capture_output=True, text=True, check=False, timeout=60)
        assert done.returncode == code, done.stdout + done.stderr


def test_group_forms_with_certificates_and_no_secret(authority: Authority) -> None:
    """There is no secret anywhere."""
    names = authority.folder / "names"
    names.write_text(NAMES)
    options = ("--tls-cert", str(authority.issue("replica", "127.0.0.1")), "--tls-ca", str(authority.file))
    with Cluster(3, memory=True, options=(*options, "--tls-names", str(names)), secret=False) as cluster:
        orders = authority.issue("orders-1")
        assert result_of(environment(cluster, authority, orders, DTHREADING_NAMESPACE="orders")) == "locked\n"


def test_expiring_certificate_is_reported_until_replaced(authority: Authority) -> None:
    """It appears in the log and in the status, and replacing it needs no restart."""
    names = authority.folder / "names"
    names.write_text(NAMES)
    own = authority.issue("replica", "127.0.0.1", days=3)
    options = ("--tls-cert", str(own), "--tls-ca", str(authority.file), "--tls-names", str(names))
    with Cluster(1, memory=True, options=options) as cluster:
        (node,) = cluster.nodes
        cluster.until(lambda: "the certificate of this replica ends on" in node.log_text())
        command = [sys.executable, "-m", "dthreading.commands", "status"]
        ada = environment(cluster, authority, authority.issue("ada"))
        asked = subprocess.run(command, env=ada, cwd=ROOT, capture_output=True, text=True, check=False, timeout=60)
        assert asked.returncode == 1, "somebody should look"
        assert "has a certificate that ends on" in asked.stderr
        authority.issue("replica", "127.0.0.1", days=90)
        cluster.until(lambda: node.ask("status")["certificate_ends"] > time.time() + 80 * 86400)
        cluster.until(lambda: "the certificate files have changed" in node.log_text())
        assert "secret file has changed" not in node.log_text()


def test_expired_certificate_is_refused_at_startup(authority: Authority) -> None:
    names = authority.folder / "names"
    names.write_text(NAMES)
    own = authority.issue("old", days=-1)
    command = [sys.executable, "-m", "replicas.cli", "--listen", "127.0.0.1:0", "--memory", "--tls-cert", str(own)]
    command += ["--tls-ca", str(authority.file), "--tls-names", str(names)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False, timeout=60)
    assert done.returncode == 2
    assert "old.pem ended on" in done.stderr


@pytest.mark.parametrize("days", [(3, 60, 90), (60, 3, 90), (90, 60, 30)], ids=["root", "intermediate", "own"])
def test_certificate_ends_with_first_of_its_chain(
    tmp_path_factory: pytest.TempPathFactory, tmp_path: Path, days: tuple[int, int, int]
) -> None:
    """The authority's file also has two roots of the same name that have not signed the chain."""
    root_days, intermediate_days, own_days = days
    roots = [Authority(tmp_path_factory.mktemp("root"), each) for each in (root_days, 1, 3650)]
    intermediate = Authority(tmp_path, intermediate_days, parent=roots[0])
    own = intermediate.issue("replica", days=own_days)
    own.write_bytes(own.read_bytes() + intermediate.file.read_bytes())
    (tmp_path / "roots").write_bytes(b"".join(root.file.read_bytes() for root in roots))
    (tmp_path / "names").write_text(NAMES)
    files = CertificateFiles(Certificates(str(own), "", str(tmp_path / "roots")), tmp_path / "names", lambda _: None)
    assert round((files.ends_s - time.time()) / 86400) == min(days)


@pytest.mark.parametrize("typed", ["", "wrong\n", "passphrase\n" * 20], ids=["nothing", "wrong", "right"])
def test_encrypted_key_is_refused_without_its_passphrase(three: Cluster, authority: Authority, typed: str) -> None:
    """The program has no terminal. Its standard input is the null device, or a pipe that is empty until it asks."""
    key = authority.issue("orders-2", passphrase=b"passphrase")
    with subprocess.Popen(
        [sys.executable, "-c", LOCK],
        env=environment(three, authority, key, DTHREADING_NAMESPACE="orders"),
        stdin=subprocess.PIPE if typed else subprocess.DEVNULL,
        stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, start_new_session=True,
    ) as program:  # fmt: skip
        assert program.stderr is not None
        errors = ""
        while "pass phrase:" not in errors and (character := program.stderr.read(1)):
            errors += character
        output, _ = program.communicate(typed, timeout=60)
    if "passphrase" in typed:
        assert output == "locked\n"
    else:
        assert output.startswith("NotAuthenticated")
        assert f"the key in {key} is encrypted" in output
    assert ("pass phrase:" in errors) == bool(typed)


def test_certificate_without_a_common_name_is_told_so(three: Cluster, authority: Authority, tmp_path: Path) -> None:
    files = ["--tls-cert", str(authority.issue("", "shop.example.org")), "--tls-ca", str(authority.file)]
    words = [sys.executable, "-m", "dthreading", "sessions", "--servers", three.servers, *files]
    done = subprocess.run(words, env={"HOME": str(tmp_path)}, cwd=ROOT, capture_output=True, text=True, check=False)
    assert "certificate has no common name (CN)" in done.stderr
