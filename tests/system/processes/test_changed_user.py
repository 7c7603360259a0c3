# SPDX-License-Identifier: Apache-2.0
"""A daemon that gives up root keeps the credentials that it has read, and its forked children do not."""

import os
from pathlib import Path

import pytest

from tests.cluster import Cluster
from tests.replicas.daemon.certificate_authority import Authority
from tests.system.programs import Programs, temporary_home, unconfigured_environment

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can change its user")

DAEMON = """
    import warnings
    from dthreading import Dict, Lock
    warnings.simplefilter("ignore", DeprecationWarning)  # about a fork with threads
    beats = Dict(name="beats")
    with Lock(name="only one"):
        beats.increment("daemon")
        os.setgid(65534)
        os.setuid(65534)
        say("serving")
        told()
        say(beats.increment("daemon"))
    if not os.fork():
        try:
            beats.increment("child")
        except threading.NotAuthenticated:
            say("the child is refused")
        os._exit(0)
    os.wait()
"""


@pytest.mark.parametrize("credentials", ["secret", "certificate"])
def test_daemon_that_gave_up_root_reconnects_after_a_restart(tmp_path: Path, credentials: str) -> None:
    options: tuple[str, ...] = ()
    variables = {"DTHREADING_NAMESPACE": "daemon", "DTHREADING_LEASE": "60"}
    if credentials == "certificate":
        authority = Authority(tmp_path)
        names = tmp_path / "names"
        names.write_text("name=replica role=peer\nname=daemon role=client\n")
        certificate = authority.issue("daemon")
        certificate.chmod(0o600)
        options = ("--tls-cert", str(authority.issue("replica", "127.0.0.1")), "--tls-ca", str(authority.file))
        options += ("--tls-names", str(names))
        variables.update(
            DTHREADING_TLS_CERT=str(certificate),
            DTHREADING_TLS_CA=str(authority.file),
            DTHREADING_SECRET_FILE="/nowhere",
        )
    with Cluster(1, options=options) as one, Programs(one.client_environment(**variables), tmp_path) as start:
        daemon = start(DAEMON)
        daemon.hears("serving")
        one.kill()
        one.mend()
        daemon.tell()
        daemon.ends(says=("2", "the child is refused"), complains=None)


@pytest.mark.parametrize("gives_up", ["os.chroot('empty')", "os.seteuid(65534)"])
def test_program_that_gives_up_its_rights_before_its_first_lock_ends(tmp_path: Path, gives_up: str) -> None:
    (tmp_path / "empty").mkdir()
    lines = f"""
        lock = threading.Lock(name="log")
        {gives_up}
        try:
            lock.acquire()
        except threading.GroupUnreachable as error:
            say("DTHREADING_SERVERS" in str(error))
    """
    with temporary_home() as home, Programs(unconfigured_environment(home), tmp_path) as start:
        start(lines).ends(says=("True",), complains=None)
