# SPDX-License-Identifier: Apache-2.0
"""`dthreading up`, run from a user's machine against hosts that have only sshd and a bare Python."""

import json
import re
import shlex
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from tests.ssh_hosts import FOLDER, ROOT, WAIT_S, Simulation

pytestmark = pytest.mark.deep

HOLDER = """
import sys, dthreading, dthreading.queue
items = dthreading.queue.Queue(name="items")
with dthreading.Lock(name="held"):
    items.put("kept")
    print("holds", flush=True)
    sys.stdin.read()
"""

GET = "import dthreading.queue; print(dthreading.queue.Queue(name='items').get(timeout=100))"


def follow(simulation: Simulation, said: str) -> None:
    """Runs the command that `up` prints at its end."""
    simulation.type(*shlex.split(said.splitlines()[-1]))


def members(simulation: Simulation) -> dict[str, int]:
    """Checks that the group is healthy, and returns its members' ids by host name."""
    names = {f"{host.address}:7450": name for name, host in simulation.hosts.items()}
    answers = json.loads(simulation.type("dthreading", "status", "--json"))["replicas"]
    return {names[answer["address"]]: answer["replica"] for answer in answers}


def restarts(said: str) -> list[str]:
    """The hosts whose replicas were stopped; each was started before the next."""
    steps = re.findall(r"^(\w+): (stop|start) it", said, re.MULTILINE)
    names = [name for name, _ in steps[::2]]
    assert steps == [(name, step) for name in names for step in ("stop", "start")]
    return sorted(names)


def test_up_installs_group_and_reconfigures_it_while_serving(simulation: Simulation) -> None:
    simulation.add("one", "two", "three")
    simulation.script(
        simulation.home("two") / "bin/python3", f'echo "Welcome {{"\nexec {Path(sys.executable).resolve()} "$@"'
    )
    simulation.write(one="", two="", three="")
    follow(simulation, simulation.up())
    assert members(simulation) == {"one": 1, "two": 2, "three": 3}
    secret = (simulation.folder / ".config/dthreading/secret").read_text().strip()
    assert (simulation.home("one") / FOLDER / "secret").stat().st_mode & 0o777 == 0o600

    files = simulation.files()
    assert "Nothing was changed." in simulation.up()
    assert "Nothing was changed." in simulation.up("upgrade")
    assert simulation.files() == files

    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    holder = simulation.user.start(
        sys.executable, "-c", HOLDER, env={**simulation.environment, "DTHREADING_LEASE": "120"}, **pipes
    )
    assert holder.stdout.readline() == "holds\n"

    simulation.write(one="", two='zone = "b"', three="")
    assert restarts(simulation.up()) == ["two"]

    # The user has a newer version now.
    for package in ("dthreading", "replicas"):
        shutil.copytree(ROOT / package, simulation.folder / package)
    with (simulation.folder / "replicas/__init__.py").open("a") as file:
        file.write("# newer\n")
    simulation.environment["PYTHONPATH"] = str(simulation.folder)
    assert "another version than this machine: one, two, three" in simulation.up()
    assert restarts(simulation.up("upgrade")) == ["one", "three", "two"]
    for name in simulation.hosts:
        (library,) = (simulation.home(name) / FOLDER).glob("lib/*")
        assert (library / "replicas/__init__.py").read_text().endswith("# newer\n")
    holder.communicate(timeout=WAIT_S)
    assert holder.returncode == 0, "it has lost its lock"

    assert "three: runs, without systemd" in simulation.up("status")
    assert re.fullmatch(r"(two: .*\n)+", logs := simulation.up("logs", "two"))
    assert "dthreading-server ready" in logs
    assert "items" in simulation.up("run", "locks", "--json")
    assert "are stopped" in simulation.up("down")
    assert "nothing was changed" in simulation.up("down")
    assert "one: is stopped" in simulation.up("status", code=1)
    simulation.up()
    assert simulation.type(sys.executable, "-c", GET) == "kept\n"
    assert secret not in (simulation.folder / "arguments").read_text()

    (simulation.folder / "other").write_text("ab" * 32)
    (simulation.folder / "other").chmod(0o600)
    simulation.write('secret-file = "other"', one="", two='zone = "b"', three="")
    assert "is not the secret that one has" in simulation.up(code=2)


def test_up_keeps_another_secret_on_a_host_without_a_replica(simulation: Simulation) -> None:
    """The file may be the last copy of the secret that another group's backups and grants need."""
    simulation.add("one")
    simulation.write(one="")
    foreign = simulation.home("one") / FOLDER / "secret"
    (foreign.parent / "lib/dthreading-former").mkdir(parents=True)
    foreign.write_text("ab" * 32)
    assert "is not the secret that one has" in simulation.up(code=2)
    assert foreign.read_text() == "ab" * 32


def test_up_grows_group_across_zones_and_replaces_lost_members(simulation: Simulation) -> None:
    simulation.add("a1", "a2", "b1", "c1", "b2")
    zones = {name: f'zone = "{name[0]}"' for name in simulation.hosts}
    simulation.write("replicas = 1", **zones)
    simulation.up()
    assert "no majority of the members is available" in simulation.up("replace", "a1", "a1", code=2)
    simulation.write("replicas = 3", **zones)
    follow(simulation, simulation.up())
    before = members(simulation)
    assert before.keys() == {"a1", "b1", "c1"}
    assert "cluster" not in tomllib.loads((simulation.home("a1") / FOLDER / "server.toml").read_text())
    simulation.type(sys.executable, "-c", HOLDER)
    assert "a2 is not a member" in simulation.up("replace", "a2", code=2)

    simulation.switch_off("b1")
    assert "replace b1" in simulation.up(code=1)
    foreign = simulation.home("b2") / FOLDER / "secret"
    (foreign.parent / "lib/dthreading-former").mkdir(parents=True)
    foreign.write_text("ab" * 32)
    assert "is not the secret that b2 has" in simulation.up("replace", "b1", code=2)
    shutil.rmtree(foreign.parent)
    follow(simulation, simulation.up("replace", "b1"))
    assert members(simulation).keys() == {"a1", "b2", "c1"}

    simulation.switch_off("a1")
    shutil.rmtree(simulation.home("a1") / FOLDER / "data")
    simulation.boot("a1")
    assert "a1: its data is gone" in simulation.up(code=1)
    simulation.up("replace", "a1", "a1")
    assert members(simulation)["a1"] != before["a1"]

    follow(simulation, simulation.up("replace", "c1", "a2"))
    assert members(simulation).keys() == {"a1", "a2", "b2"}
    assert [*(simulation.home("c1") / FOLDER).glob("data-*/*")], "its data is put aside"
    assert "Nothing was changed." in simulation.up()
    assert simulation.type(sys.executable, "-c", GET) == "kept\n"


def test_interrupted_replace_is_finished_by_repeating_it(simulation: Simulation) -> None:
    ssh = simulation.folder / "bin/ssh"
    usual = ssh.read_text()

    def fail_at(pattern: str, *words: str) -> None:
        simulation.script(ssh, f'case "$*" in {pattern}) exit 255;; esac\n{usual}')
        simulation.up(*words, code=1)
        ssh.write_text(usual)

    def finish(*words: str, new: str, retired: str) -> None:
        follow(simulation, simulation.up(*words))
        assert members(simulation).keys() == {"two", "three", "spare"}
        assert "replace" not in tomllib.loads((simulation.home(new) / FOLDER / "server.toml").read_text())
        assert len([*(simulation.home(retired) / FOLDER).glob("data-*")]) == 1

    simulation.add("one", "two", "three", "spare")
    simulation.write(**dict.fromkeys(simulation.hosts, ""))
    simulation.up()
    for pattern in "*members?replace*", "*mv?-T*", "*/server.toml*":
        fail_at(pattern, "replace", "one")
    finish("replace", "one", new="spare", retired="one")
    for pattern in "*background?start*", "*members?replace*":
        fail_at(pattern, "replace", "two", "two")
    finish("replace", "two", "two", new="two", retired="two")


def test_running_member_whose_folder_is_gone_is_replaced(simulation: Simulation) -> None:
    simulation.add("one", "two", "three")
    simulation.write(one="", two="", three="")
    follow(simulation, simulation.up())
    before = members(simulation)
    shutil.rmtree(simulation.home("one") / FOLDER)
    assert "one: runs without its data" in simulation.up("status", code=1)
    assert "replace one" in simulation.up(code=1)
    simulation.up("replace", "one")
    assert members(simulation)["one"] != before["one"]


def test_only_replica_whose_folder_is_gone_can_be_stopped(simulation: Simulation) -> None:
    """The host's login also prints text, and the user's ssh configuration has a RemoteCommand."""
    simulation.add("one")
    (simulation.home("one") / ".ssh").mkdir()
    (simulation.home("one") / ".ssh/rc").write_text("printf 'no newline'; echo warning >&2")
    with (simulation.folder / "ssh_config").open("a") as file:
        file.write("RemoteCommand tmux attach\nRequestTTY force\n")
    simulation.write(one="")
    simulation.up()
    assert json.loads(simulation.up("run", "status", "--json"))["replicas"]
    shutil.rmtree(simulation.home("one") / FOLDER)
    assert "dthreading backup FILE" in simulation.up(code=1)
    assert "are stopped" in simulation.up("down")
    simulation.up()


def test_up_reports_all_host_problems_before_changing_anything(simulation: Simulation) -> None:
    simulation.add("good", "old", "taken", "forgetful", "off", "walled", "late", "used")
    python = Path(sys.executable).resolve()
    old = "import sys; sys.version_info = (3, 14, 0); $2"
    simulation.script(simulation.home("old") / "bin/python3", f'exec {python} -c "{old}"')
    simulation.switch_off("off")
    simulation.hosts["walled"].cut(simulation.hosts["good"])
    late = "import sys, time; time.time = lambda now=time.time: now() - 3600; exec(sys.stdin.read())"
    simulation.script(simulation.home("late") / "bin/python3", f'test "$1" = -c || exec {python} -c "{late}"')
    lines = {"taken": 'address = "10.77.0.3:22"', "forgetful": 'folder = "/run/replica"', "used": 'folder = "~"'}
    simulation.write(**dict.fromkeys(simulation.hosts, "") | lines)
    said = simulation.up(code=2)
    for message in (
        "old: it has no Python of 3.15 or later",
        "taken: it cannot listen at 10.77.0.3:22 (Address already in use)",
        "forgetful: /run is on a file system that is not durable (tmpfs)",
        "off: `ssh 10.77.0.5` fails: ssh: connect to host 10.77.0.5 port 22: Connection refused",
        "walled: it does not reach 10.77.0.1:7450 (timed out)",
        "late: its clock is 3",
        f"used: {simulation.home('used')} holds other files",
        "Nothing was changed.",
    ):
        assert message in said
    assert not simulation.files()
    assert not (simulation.folder / ".config").exists(), "not even a secret was made"


def test_up_resumes_after_partial_failure(simulation: Simulation) -> None:
    simulation.add("one", "two", "three")
    simulation.script(simulation.home("two") / "bin/env", "echo no more processes; exit 1")
    simulation.write(one="", two="", three="")
    assert "no more processes" in simulation.up(code=1)
    (simulation.home("two") / "bin/env").unlink()
    (simulation.home("two") / "bin/env").symlink_to(shutil.which("env"))
    follow(simulation, said := simulation.up())
    assert set(re.findall(r"^(\w+): ", said, re.MULTILINE)) == {"two"}
    assert members(simulation) == {"one": 1, "two": 2, "three": 3}

    # A replica that cannot start ends the round: the others stay as they are, and serve.
    simulation.write('metrics = "127.0.0.1:22"', one="", two="", three="")
    said = simulation.up(code=1)
    assert "has ended" in said
    assert "--metrics" in said
    (broken,) = restarts(said)
    simulation.type(sys.executable, "-c", HOLDER)
    simulation.write(one="", two="", three="")
    assert set(re.findall(r"^(\w+): ", simulation.up(), re.MULTILINE)) == {broken}

    # One that is killed is started again.
    watcher = (simulation.home("one") / FOLDER / "pid").read_text()
    simulation.type("ssh", "10.77.0.1", f"read pid _ < /proc/{watcher}/task/{watcher}/children; kill -9 $pid")
    assert "Nothing was changed." in simulation.up()


def test_up_installs_systemd_user_unit_when_available(simulation: Simulation) -> None:
    simulation.add("one")
    home = simulation.home("one")
    for program in ("systemctl", "loginctl", "journalctl"):
        simulation.script(
            home / "bin" / program, f'exec python3 {Path(__file__).with_name("systemd.py")} {program} "$@"'
        )
    simulation.write(one='folder = "my replica"')
    simulation.up()
    assert (home / "linger").exists()
    unit = (home / "enabled").resolve()
    assert unit == home / "my replica/dthreading-7450.service"
    if shutil.which("systemd-analyze"):
        assert subprocess.run(["systemd-analyze", "verify", unit], capture_output=True, check=True).stderr == b""
    assert "Nothing was changed." in simulation.up()
    assert "one: runs, by systemd" in simulation.up("status")
    assert "dthreading-server ready" in simulation.up("logs")
    simulation.write(one='folder = "my replica"\nlinger = 20')
    assert restarts(simulation.up()) == ["one"]
    simulation.write(one='folder = "another"')
    assert "runs from another `folder`" in simulation.up(code=2)
    simulation.write(one='folder = "my replica"')
    simulation.up("down")
    assert not (home / "enabled").exists()
    assert "one: is stopped" in simulation.up("status", code=1)
