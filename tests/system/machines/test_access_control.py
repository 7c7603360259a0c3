# SPDX-License-Identifier: Apache-2.0
"""Access control on a group of several machines: grants, secrets, and changing them under load."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from dthreading.testing.machines import Machine, Machines
from tests.pytest_runs import require_machines
from tests.system.machines.group import SECRET, OperatedGroup
from tests.system.programs import until

LOCK = """
import dthreading
try:
    with dthreading.Lock(name="x"):
        print("locked", flush=True)
except dthreading.DThreadingError as error:
    print(type(error).__name__, error, flush=True)
"""


@pytest.fixture(scope="module")
def group() -> Iterator[OperatedGroup]:
    require_machines()
    with Machines() as machines:
        group = OperatedGroup(machines)
        group.start()
        group.leader()
        yield group


@pytest.fixture(scope="module")
def client(group: OperatedGroup) -> Machine:
    return group.client()


def granted(group: OperatedGroup, client: Machine, *options: str) -> str:
    """Replace the client's secret with a grant made with these options, and return the grant."""
    line = group.hosts[0].run("dthreading", "grant", *options).stdout
    (client.folder / SECRET).write_text(line)
    return line


def result_of(client: Machine, **environment: str) -> str:
    return client.run("python", "-c", LOCK, env=environment).stdout


def logged(group: OperatedGroup, text: str) -> bool:
    return any(text in replica.stderr for replica in group.replicas)


def rewrite_secrets(group: OperatedGroup, text: str) -> None:
    """Write the secret file on every host, and wait until each replica has reread it."""
    changed = "the secret file has changed"
    marks = [replica.stderr.count(changed) for replica in group.replicas]
    for host in group.hosts:
        (host.folder / SECRET).write_text(text)
    for replica, mark in zip(group.replicas, marks, strict=True):
        until(lambda: replica.stderr.count(changed) > mark)


def test_grant_is_limited_to_its_namespace(group: OperatedGroup, client: Machine) -> None:
    granted(group, client, "--role", "client", "--namespace", "orders*", "--until", "2099-01-01")
    assert result_of(client, DTHREADING_NAMESPACE="orders-1") == "locked\n"
    refused = result_of(client, DTHREADING_NAMESPACE="billing")
    assert refused.startswith("NotAllowed ")
    assert "is for the namespace orders*, and not for 'billing'" in refused
    until(lambda: logged(group, "is for the namespace orders*, and not for 'billing'"))


def test_client_grant_cannot_run_operator_commands(group: OperatedGroup, client: Machine) -> None:
    granted(group, client, "--role", "client")
    refused = client.run("dthreading", "members", "remove", "1", check=False)
    assert refused.returncode == 1
    assert "may not look at the group or change it" in refused.output
    until(lambda: logged(group, "may not look at the group or change it"))
    granted(group, client, "--role", "operator")
    assert "leader" in client.run("dthreading", "members", "list").stdout


def test_tampered_grant_is_rejected(group: OperatedGroup, client: Machine) -> None:
    line = granted(group, client, "--namespace", "orders*")
    (client.folder / SECRET).write_text(line.replace("orders*", "*"))

    def refused() -> bool:
        """Retry, since a replica logs at most ten such lines in ten seconds and other tests have caused some."""
        assert result_of(client).startswith("NotAuthenticated ")
        return logged(group, "its secret differs from this server's")

    until(refused)


def test_wrong_secret_raises_not_authenticated(group: OperatedGroup, client: Machine) -> None:
    (client.folder / SECRET).write_text("11" * 32)
    assert result_of(client).startswith("NotAuthenticated ")


def test_tls_man_in_the_middle_is_detected(group: OperatedGroup, client: Machine) -> None:
    """The relay speaks TLS to both sides, and could read the traffic."""
    client.put(group.secret, str(SECRET))
    running = client.start("python", Path(__file__).with_name("tls_relay.py"), f"{group.hosts[0].address}:7450")
    address = running.wait_for("127.0.0.2:")
    refused = result_of(client, DTHREADING_SERVERS=address)
    assert "certificate of its own" in refused, refused
    running.kill()


# --- changes ---------------------------------------------------------------------------------------------------------

BUSY = """
import sys, threading, time
import dthreading

locks = [dthreading.Lock(name=f"busy {number}") for number in range(4)]
stop = time.monotonic() + 60
calls = [0] * len(locks)

def work(number):
    while not done.is_set() and time.monotonic() < stop:
        with locks[number]:
            calls[number] += 1

done = threading.Event()
threads = [threading.Thread(target=work, args=(number,)) for number in range(len(locks))]
failed = []
threading.excepthook = lambda args: failed.append(repr(args.exc_value))
for thread in threads:
    thread.start()
print("at work", flush=True)
sys.stdin.readline()
done.set()
for thread in threads:
    thread.join()
print(sum(calls), *failed, flush=True)
"""


def test_secret_rotation_under_load_fails_no_call(group: OperatedGroup) -> None:
    """One file is copied to every host three times, and nothing is restarted."""
    client = group.client("busy")
    old, new = (client.folder / SECRET).read_text().strip(), "ab" * 32
    program = client.start("python", "-c", BUSY)
    program.wait_for("at work")
    for lines in (f"{old}\n{new}\n", f"{new}\n{old}\n", f"{new}\n"):
        (client.folder / SECRET).write_text(lines)
        rewrite_secrets(group, lines)
    until(lambda: logged(group, "its secret was replaced"))
    group.leader()
    program.send("stop")
    program.check()
    calls, *failed = program.stdout.removeprefix("at work\n").split(maxsplit=1)
    assert not failed
    assert int(calls) > 0
    assert result_of(client) == "locked\n"


def test_revoked_grant_loses_access_immediately(group: OperatedGroup, client: Machine) -> None:
    granted(group, client, "--id", "spare")
    program = client.start("python", "-c", BUSY)
    program.wait_for("at work")
    rewrite_secrets(group, group.secret.read_text() + "revoked spare\n")
    until(lambda: logged(group, "the grant spare was revoked"))
    assert "the grant spare was revoked" in result_of(client)
    program.close()  # it may have exited already
