# SPDX-License-Identifier: Apache-2.0
"""Running tests on hosts reached by ssh, which differ from the tester's machine."""

import codecs
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from dthreading.testing.machines.real_hosts import RealHost, read_hosts
from tests.dthreading.testing.machines.different_hosts import USER_ID, DifferentHosts, other_python, own_python
from tests.ssh_hosts import WAIT_S, new_simulation, require_sshd

TOGETHER = f"""
import csv, os, socket, sys
import dthreading
import shop

def test_hosts_differ(tmp_path):
    assert os.getuid() == {USER_ID}
    assert dthreading.__file__.startswith(os.environ["HOME"])
    assert (sys.version_info[:2] == {sys.version_info[:2]}) == (socket.gethostname() == "a")
    assert csv.__file__.startswith(sys.base_prefix)
    assert shop.__file__.endswith("src/shop.py")
    assert "PYTHONPATH" not in os.environ
    (tmp_path / "file").touch()

def test_worker_crashes():
    if socket.gethostname() == "b":
        os._exit(1)

def test_hosts_meet(worker_barrier, dthreading_group):
    counted = dthreading.Semaphore(0, name="counted")
    counted.release()
    worker_barrier.wait()
    assert dthreading.Semaphore(0, name="counted").acquire(timeout=60)
    worker_barrier.wait()
    if socket.gethostname() == "a":
        dthreading_group.kill("r1")
        dthreading_group.start("r1")
    with dthreading.Lock(name="after that"):
        pass
"""

PAUSES = """
import contextlib, time
import dthreading

def hold():
    lock = dthreading.Lock(name="orders")
    while True:
        with contextlib.suppress(dthreading.LockLost), lock:
            print("has it")
            while lock.fence:
                time.sleep(0.05)
        print("lost it")

def test_holder_loses_its_lock(machines):
    program = machines("web").start(hold, env={"DTHREADING_LEASE": "300"})
    program.wait_for("has it")
    with machines.nemesis("quick-pauses", lasts=0):
        program.wait_for("lost it")
"""

RACES = """
import dthreading

def count():
    totals = dthreading.Dict(name="totals")
    while True:
        totals["visits"] = totals.get("visits", 0) + 1

def test_update_is_overtaken(machines):
    for machine in machines("one", "two"):
        machine.start(count)
    with machines.nemesis("races") as nemesis:
        while "is overtaken at test_it.py:7, on Dict 'totals'" not in machines.story():
            nemesis.wait()
"""

FOR_WORKERS_ONLY = """
def pytest_ignore_collect(collection_path, config):
    if collection_path.name == "test_gpu.py" and config.workerinput["workerid"] != "gpu":
        return True
"""

WAITS = """
import socket, time

def test_waits():
    if socket.gethostname() == "b":
        time.sleep(3600)
"""

IMPATIENT = """
from dthreading.testing.machines import real_hosts
real_hosts.OPTIONS["ServerAliveInterval"] = 2

def pytest_testnodedown(node):
    print(node.gateway.id, "has finished", flush=True)
"""


@pytest.fixture(scope="module")
def hosts() -> Iterator[DifferentHosts]:
    with new_simulation(DifferentHosts) as made:
        made.add_host("a", own_python())
        made.add_host("b", other_python())
        yield made


@pytest.mark.deep
def test_plugin_runs_tests_on_hosts_that_differ(hosts: DifferentHosts) -> None:
    """A worker that crashes is replaced. `shop` is found only through the tester's PYTHONPATH."""
    hosts.deploy("src/shop.py", "")
    hosts.deploy("shop.py", "# a script, which must not hide the module")
    hosts.deploy("together/test_it.py", TOGETHER)
    hosts.deploy("together/conftest.py", FOR_WORKERS_ONLY)
    hosts.deploy("together/test_gpu.py", "import no_such_driver")
    hosts.deploy("together/test_changed.py", "")
    (hosts.copy_of_project("b") / "together/test_changed.py").write_text("# an old copy")
    (hosts.project / "together/test_new.py").write_text("def test_new(): pass")
    run = hosts.start_pytest("together")
    said, _ = run.communicate(timeout=WAIT_S)
    assert "1 failed, 5 passed" in said, said
    assert "worker 'b' crashed while running 'together/test_it.py::test_worker_crashes'" in said
    warning = "dthreading: the host {} has other tests than this machine, in {}\n"
    assert warning.format("a", "together/test_new.py") in said
    assert warning.format("b", "together/test_changed.py, together/test_new.py") in said


@pytest.mark.deep
def test_quick_pauses_end_session_in_group_on_hosts(hosts: DifferentHosts) -> None:
    hosts.deploy("pauses/test_it.py", PAUSES)
    said, _ = hosts.start_pytest("pauses").communicate(timeout=WAIT_S)
    assert "1 passed, 1 skipped" in said, said


@pytest.mark.deep
def test_races_hold_calls_back_on_hosts(hosts: DifferentHosts) -> None:
    hosts.deploy("races/test_it.py", RACES)
    said, _ = hosts.start_pytest("races").communicate(timeout=WAIT_S)
    assert "1 passed, 1 skipped" in said, said


@pytest.mark.deep
def test_warning_covers_conftest_above_arguments(hosts: DifferentHosts) -> None:
    hosts.deploy("outer/conftest.py", "")
    hosts.deploy("outer/test_it.py", "def test_it(): pass")
    (hosts.copy_of_project("b") / "outer/conftest.py").write_text("# an old copy")
    said, _ = hosts.start_pytest("outer/test_it.py").communicate(timeout=WAIT_S)
    assert "the host b has other tests than this machine, in outer/conftest.py\n" in said, said
    assert "the host a" not in said


@pytest.mark.deep
def test_silent_host_ends_run_even_after_its_worker_has_finished(hosts: DifferentHosts) -> None:
    hosts.deploy("silent/test_it.py", WAITS)
    hosts.deploy("silent/conftest.py", IMPATIENT)
    run = hosts.start_pytest("silent")
    assert any("a has finished" in line for line in run.stdout)
    hosts.hosts["a"].cut()
    try:
        said, _ = run.communicate(timeout=WAIT_S)
    finally:
        hosts.hosts["a"].mend()
    assert "the connection to the host a is lost" in said, said
    assert "other tests" not in said
    assert "Traceback" not in said
    assert run.returncode == pytest.ExitCode.TESTS_FAILED


def test_option_in_hosts_file_replaces_default() -> None:
    command = RealHost("a", ("-o", "serveraliveinterval 60", "me@a"), "10.0.0.5", "python").command("true")
    assert [word for word in command if "alive" in word.lower()] == [
        "-oServerAliveCountMax=4",
        "serveraliveinterval 60",
    ]


@pytest.mark.deep
@pytest.mark.parametrize(
    ("configuration", "entry", "expected"),
    [
        ("", [], [20, 5, 4]),
        ("BatchMode yes", [], [20, 5, 4]),
        ("ConnectTimeout 2m\nServerAliveInterval 60", [], [120, 60, 4]),
        ("ConnectTimeout 0\nServerAliveCountMax 30", [], [0, 5, 30]),
        ("ConnectTimeout 1\nServerAliveInterval 1\nServerAliveCountMax 1", [], [20, 5, 4]),
        ("Host other\nConnectTimeout 120", [], [20, 5, 4]),
        ("ConnectTimeout 120", ["-o", "ConnectTimeout=3"], [3, 5, 4]),
    ],
)
def test_longer_timeouts_of_ssh_configuration_are_kept(
    tmp_path: Path, configuration: str, entry: list[str], expected: list[int]
) -> None:
    require_sshd()
    path = tmp_path / "config"
    path.write_text(configuration)
    host = RealHost("a", ("-F", str(path), *entry, "127.0.0.1"), "127.0.0.1", "python").with_configured_timeouts()
    lines = subprocess.check_output(host.command("true", "-G"), text=True).splitlines()
    for name, value in zip(("connecttimeout", "serveraliveinterval", "serveralivecountmax"), expected, strict=True):
        assert f"{name} {value}" in lines


def test_unreadable_ssh_configuration_leaves_host_unchanged(tmp_path: Path) -> None:
    host = RealHost("a", ("-F", str(tmp_path / "missing"), "127.0.0.1"), "127.0.0.1", "python")
    assert host.with_configured_timeouts() == host


def test_hosts_file_may_have_byte_order_mark(tmp_path: Path) -> None:
    path = tmp_path / "hosts.toml"
    path.write_bytes(codecs.BOM_UTF8 + b'[a]\r\nssh = "me@a"\r\naddress = "10.0.0.5"\r\n')
    assert read_hosts(path) == [RealHost("a", ("me@a",), "10.0.0.5", sys.executable)]


def test_keys_of_hosts_file_may_have_any_letter_case(tmp_path: Path) -> None:
    path = tmp_path / "hosts.toml"
    path.write_text('[A]\nSSH = "Me@a"\nAddress = "10.0.0.5"\nPython = "/Python"')
    assert read_hosts(path) == [RealHost("A", ("Me@a",), "10.0.0.5", "/Python")]


@pytest.mark.parametrize(
    "ssh", ["me@a -p 2222", "ssh -p 2222", "ssh://me@a:2222", "a -J jump:2222", "fd00::1", "-Z a", "alias:2222"]
)
def test_hosts_file_may_have_any_arguments_that_ssh_may_accept(tmp_path: Path, ssh: str) -> None:
    path = tmp_path / "hosts.toml"
    path.write_text(f'[a]\nssh = "{ssh}"\naddress = "10.0.0.5"')
    assert [host.ssh for host in read_hosts(path)] == [tuple(ssh.split())]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "names no host"),
        ("[a]".encode("utf-16-le").decode(), "hosts.toml is not a TOML file: "),
        ('[a]\nssh = "me@a \'"\naddress = "a"', r"\[a\] has an invalid `ssh`: No closing quotation"),
        ('[a.example]\nssh = "me@a"\naddress = "a"', r"\[a\] has a table in it: a name with dots takes quotes"),
        ('[[hosts]]\nssh = "me@a"\naddress = "a"', "each host is a table of its own name"),
        ('[a]\nssh = "ssh me@a"\naddress = "a"', r"\[a\] ssh takes the arguments without the command `ssh`"),
        ('[a]\nssh = "ssh -p 2222 me@a"\naddress = "a"', "without the command `ssh`"),
        ('[a]\nssh = "-p 2222"\naddress = "a"', "ends with the host"),
        ('[a]\nssh = "a"\nSSH = "b"\naddress = "a"', "has the key 'ssh' twice, in different spellings"),
        ("[a", "is not a TOML file: "),
        ("a = 1", r"\[a\] must have the keys `ssh` and `address`, and may have `python`"),
        ('[a]\nssh = "me@a"', r"\[a\] must have the keys `ssh` and `address`"),
        ('[a]\nssh = "me@a"\naddress = 7', r"\[a\] has a value that is empty or not a string"),
    ],
)
def test_invalid_hosts_file_raises(tmp_path: Path, text: str, message: str) -> None:
    path = tmp_path / "hosts.toml"
    path.write_text(text)
    with pytest.raises(ValueError, match=message):
        read_hosts(path)
