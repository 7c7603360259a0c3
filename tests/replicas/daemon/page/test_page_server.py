# SPDX-License-Identifier: Apache-2.0
"""The status page's HTTP server: its content and access control."""

import contextlib
import hashlib
import json
import socket
import ssl
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from replicas.daemon.page.page_server import FILES
from tests.cluster import ROOT, Cluster
from tests.replicas.daemon.certificate_authority import Authority
from tests.replicas.daemon.page.scenarios import (
    ENCRYPTED,
    address,
    forty_wait,
    get,
    holding,
    seen,
    status_of,
    two_cross,
    typed,
)
from tests.system.programs import Programs, temporary_home, unconfigured_environment, until


def page_of(node) -> str:
    page = node.ask("page")
    return f"{page['url']}#key={page['key']}"


def test_every_replica_reports_blocking_source_line(group: Cluster, programs: Programs) -> None:
    """The line is the program's own, not a library's, wherever the program is connected."""
    line = forty_wait(group, programs)

    def is_found(overview) -> bool:
        first = next(iter(overview["objects"]), {})
        last = first.get("waiting") == 40 and first.get("chain") and first["chain"][-1]["holders"][0]
        is_inside = last and last.get("places") and "subprocess.py" in last["places"][0]
        return is_inside and last["line"].endswith(line) and all(one["zone"] for one in overview["members"])

    for node in group.nodes:
        overview = seen(page_of(node), is_found)
        assert [(one["name"], one["is_stuck"]) for one in overview["objects"]] == [("stock", True), ("ledger", False)]
        assert [one["zone"] for one in overview["members"]] == ["north", "east", "west"]


def test_only_static_files_are_served_without_key(group: Cluster) -> None:
    url = address(group.client_environment())
    bare, _, key = url.partition("#key=")
    for path in FILES:
        with get(bare, path) as answer:
            assert answer.status == 200
            assert "default-src 'none'" in answer.headers["Content-Security-Policy"]
            assert answer.headers["Referrer-Policy"] == "no-referrer"
    for path in ("/overview", "/key", f"/overview?key={key}"):
        assert status_of(bare, path) == 403
    assert status_of(bare, "/../keys.py") == 404
    assert status_of(url, "/overview") == 200
    assert not any(key in node.log_text() for node in group.nodes)


@pytest.mark.parametrize("path", ["/", "/overview", "/key"])
def test_unknown_host_header_is_refused(group: Cluster, path: str) -> None:
    url = page_of(group.leader())
    for host in ("rebound.example:80", "127.0.0.1.example", "localhost.example", ""):
        assert status_of(url, path, Host=host) == 421
    for host in ("localhost:8000", "[::1]:8000"):  # as by way of a tunnel
        assert status_of(url, path, Host=host) != 421


def test_client_role_gets_no_key_and_revoked_operator_gets_403(tmp_path: Path) -> None:
    with Cluster(1, memory=True) as group:

        def granted(role: str) -> dict[str, str]:
            file = tmp_path / role
            file.touch(0o600)
            file.write_text(typed(group.client_environment(), "grant", "--role", role, "--id", role).stdout)
            return group.client_environment(DTHREADING_SECRET_FILE=str(file))

        assert "may not look at the group" in typed(granted("client"), "page", "--print", code=1).stderr
        url = address(granted("operator"))
        with get(url, "/overview") as answer:
            assert json.loads(answer.readline())["members"]
            with group.secret_file.open("a") as file:
                file.write("revoked operator\n")
            answer.read()  # it ends
        assert status_of(url, "/overview") == 403


def test_namespace_key_hides_other_namespaces(group: Cluster) -> None:
    environment = group.client_environment()
    everything, narrow = address(environment), address(environment, "--namespace", "orders*")
    with (
        holding(group, "ours", "ours too", namespace="orders-1"),
        holding(group, "secret", "secret too", namespace="billing", label="secret"),
    ):
        for name in ("secret too", "ours too"):
            typed(environment, "release", name, "--force")
        seen(everything, lambda overview: [one["kind"] for one in overview["events"]].count("forced") == 2)
        for query in ("", "name=secret", "namespace=billing&open=secret"):
            overview = seen(narrow, lambda overview: "ours too" in str(overview["events"]), query)
            assert "secret'" not in str(overview).replace("the group's secret'", "")
            assert "billing" not in str(overview)
            assert overview["totals"] == {}
        assert [one["name"] for one in overview["objects"]] == ["ours", "ours too"]


def test_deadlock_is_shown_once_and_only_to_its_namespace(group: Cluster, programs: Programs) -> None:
    environment, line = group.client_environment(), two_cross(programs)
    other = address(environment, "--namespace", "billing")

    def is_shown(overview) -> bool:
        dead = [known["name"] for known in overview["objects"] if known["is_deadlocked"]]
        return sorted(dead) == ["left", "right"] and "deadlock" in str(overview["events"])

    overview = seen(address(environment), is_shown)
    (deadlock,) = overview["deadlocks"]
    assert [wait["line"].endswith(line) for wait in deadlock["waits"]] == [True, True]
    assert not any(known["is_stuck"] for known in overview["objects"])
    assert "cross.py" not in str(overview["worries"])
    assert "cross.py" not in str(seen(other))
    until(lambda: "Deadlock: 2 threads or tasks wait for each other" in typed(environment, "top").stdout)


def test_out_of_range_thread_id_does_not_hide_holder(group: Cluster) -> None:
    """A client may send any number as its thread id."""
    with holding(group) as raw:
        for name, thread in (("below", -1), ("beyond", 2**200)):
            raw.call(raw.attach("Lock", name), "acquire", True, thread)

        def are_old(overview) -> bool:
            return sum(holder["for_s"] > 1 for known in overview["objects"] for holder in known["holders"]) == 2

        seen(page_of(group.leader()), are_old)
    assert "where takes" not in group.leader().log_text()


def test_silent_session_is_shown_as_at_risk_then_expired(group: Cluster) -> None:
    """A follower shows it too, although only the leader tracks leases."""
    url = page_of(next(node for node in group.nodes if node is not group.leader()))
    endangered = []

    def is_lost(overview) -> bool:
        endangered.extend(overview["endangered"])
        return any(f"(session {raw.session})" in event["text"] for event in overview["events"])

    while not endangered:  # on a busy machine a look may miss the second half of a lease
        with group.client() as raw:
            raw.open(10_000, label="sleeper")
            raw.call(raw.attach("Lock", "slept on"), "acquire", True, 1)
        # The connection is closed by now, since a connected holder would get a grace period.
        latest = next(one for one in seen(url, is_lost)["events"] if one["kind"] == "expired")
    assert (endangered[0]["label"], endangered[0]["holds"]) == ("sleeper", ["Lock slept on"])
    assert latest["text"].endswith("has died, or lost its lease: it held Lock 'slept on'")


def test_leader_loss_is_shown() -> None:
    with Cluster(3, memory=True) as group:
        leader = group.leader()
        url = page_of(next(node for node in group.nodes if node is not leader))
        seen(url, lambda overview: overview["events"])
        group.kill(leader)

        def is_shown(overview) -> bool:
            roles = sorted(one["role"] for one in overview["members"])
            kinds = [event["kind"] for event in overview["events"]]
            return roles == ["follower", "leader", "silent"] and kinds.count("election") > 1 and "worry" in kinds

        problems = seen(url, lambda overview: is_shown(overview) and overview["worries"])["worries"]
        assert sum(f"at {leader.address}: start it" in problem for problem in problems) == 1


def test_non_loopback_page_uses_tls_and_command_prints_certificate() -> None:
    with Cluster(1, memory=True, options=ENCRYPTED) as group:
        done = typed(group.client_environment(), "page", "--print")
        url, place = done.stdout.strip(), ("127.0.0.1", urlsplit(done.stdout).port)
        assert url.startswith("https://")
        with socket.create_connection(place) as plain, contextlib.suppress(ConnectionError):
            plain.sendall(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
            assert not plain.recv(100).startswith(b"HTTP")
        shown = ssl.PEM_cert_to_DER_cert(ssl.get_server_certificate(place))
        assert hashlib.sha256(shown).hexdigest() in done.stderr
        with get(url, "/overview", ssl._create_unverified_context()) as answer:
            assert json.loads(answer.readline())["members"]
            assert group.stop() == [0]  # a reader keeps no replica from ending
        assert "Traceback" not in group.nodes[0].log_text()


def test_certificate_key_has_rights_from_names_file(tmp_path: Path) -> None:
    authority, names = Authority(tmp_path), tmp_path / "names"
    names.write_text("name=replica role=peer\nname=ada role=operator namespace=orders*\n")
    own = ("--tls-cert", str(authority.issue("replica", "127.0.0.1")), "--tls-ca", str(authority.file))
    with Cluster(1, memory=True, options=(*own, "--tls-names", str(names), *ENCRYPTED)) as group:
        ada = group.client_environment(
            DTHREADING_TLS_CERT=str(authority.issue("ada")), DTHREADING_TLS_CA=str(authority.file)
        )
        url, tls = address(ada).replace("127.1", "127.0.0.1"), ssl.create_default_context(cafile=authority.file)
        tls.verify_flags &= ~ssl.VERIFY_X509_STRICT  # like a browser, it requires no key identifiers
        assert seen(url, tls=tls)["namespaces"] == ["orders*"]
        assert json.loads(typed(ada, "top", "--json").stdout)["namespaces"] == ["orders*"]
        assert "is for the namespace orders*" in typed(ada, "page", "--namespace", "*", code=2).stderr
        with holding(group, "other"):
            refused = typed(ada, "why", "other", "--trace", str(tmp_path / "trace"), code=2)
            assert "is for the namespace orders*" in refused.stderr
        names.write_text("name=replica role=peer\nname=ada role=client\n")
        until(lambda: status_of(url, "/overview", tls=tls) == 403)


def test_page_command_opens_browser_with_ticket_not_key(tmp_path: Path) -> None:
    """All users can read the browser's command line."""
    browser = tmp_path / "browser"
    browser.write_text(f'#!/bin/sh\necho "$1" > {tmp_path}/asked\n')
    browser.chmod(0o700)
    with temporary_home() as home:
        nothing = unconfigured_environment(home, PYTHONPATH=str(ROOT), BROWSER=str(browser))
        assert "does not run now" in typed(nothing, "page", code=1).stderr
        with Programs(nothing, tmp_path) as programs:
            programs("lock = threading.Lock(name='mine'); lock.acquire(); say('holds'); told()").hears("holds")
            assert typed(nothing, "page").stdout.startswith("opened http://127.0.0.1:")
            asked = (tmp_path / "asked").read_text().strip()
            assert status_of(asked, "/overview") == 403
            with get(asked, "/key") as answer:
                url = f"{asked.partition('#')[0]}#key={answer.read().decode()}"
            assert status_of(asked, "/key") == 403
            assert [one["name"] for one in seen(url)["objects"]] == ["mine"]


def test_request_with_many_cookies_is_served(group: Cluster) -> None:
    url = page_of(group.leader())
    assert status_of(url, "/", Cookie="other=" + "x" * 16 * 1024) == 200
    assert status_of(url, "/overview", Cookie="other=" + "x" * 16 * 1024) == 200
    assert status_of(url, "/", Cookie="other=" + "x" * 40_000) == 431
