# SPDX-License-Identifier: Apache-2.0
"""`dthreading up`, run from a user's machine against hosts that have only sshd and a bare Python."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from tests.ssh_hosts import FOLDER, ROOT, WAIT_S, World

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


def follow(world: World, said: str) -> None:
    """The user types the line that `up` ends with."""
    world.environment |= dict(word.split("=") for word in said.rpartition("export ")[2].split())


def members(world: World) -> dict[str, int]:
    """Their ids by their hosts' names, as a program on the user's machine finds them. All is well with them."""
    names = {f"{host.address}:7450": name for name, host in world.hosts.items()}
    answers = json.loads(world.type("dthreading", "status", "--json"))["replicas"]
    return {names[answer["address"]]: answer["replica"] for answer in answers}


def restarts(said: str) -> list[str]:
    """The hosts whose replicas were stopped; each was started before the next."""
    steps = re.findall(r"^(\w+): (stop|start) it", said, re.MULTILINE)
    names = [name for name, _ in steps[::2]]
    assert steps == [(name, step) for name in names for step in ("stop", "start")]
    return sorted(names)


def test_up_installs_group_and_reconfigures_it_while_serving(world: World) -> None:
    world.add("one", "two", "three")
    world.script(world.home("two") / "bin/python3", f'echo "Welcome {{"\nexec {Path(sys.executable).resolve()} "$@"')
    world.write(one="", two="", three="")
    follow(world, world.up())
    assert members(world) == {"one": 1, "two": 2, "three": 3}
    secret = Path(world.environment["DTHREADING_SECRET_FILE"]).read_text().strip()
    assert (world.home("one") / FOLDER / "secret").stat().st_mode & 0o777 == 0o600

    files = world.files()
    assert "Nothing was changed." in world.up()
    assert "Nothing was changed." in world.up("upgrade")
    assert world.files() == files

    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    holder = world.user.start(
        sys.executable, "-c", HOLDER, env={**world.environment, "DTHREADING_LEASE": "120"}, **pipes
    )
    assert holder.stdout.readline() == "holds\n"

    world.write(one="", two='zone = "b"', three="")
    assert restarts(world.up()) == ["two"]

    # The user has a newer version now.
    for package in ("dthreading", "replicas"):
        shutil.copytree(ROOT / package, world.folder / package)
    with (world.folder / "replicas/__init__.py").open("a") as file:
        file.write("# newer\n")
    world.environment["PYTHONPATH"] = str(world.folder)
    assert "another version than this machine: one, two, three" in world.up()
    assert restarts(world.up("upgrade")) == ["one", "three", "two"]
    for name in world.hosts:
        (library,) = (world.home(name) / FOLDER).glob("lib/*")
        assert (library / "replicas/__init__.py").read_text().endswith("# newer\n")
    holder.communicate(timeout=WAIT_S)
    assert holder.returncode == 0, "it has lost its lock"

    assert "three: runs, without systemd" in world.up("status")
    assert re.fullmatch(r"(two: .*\n)+", logs := world.up("logs", "two"))
    assert "dthreading-server ready" in logs
    assert "items" in world.up("run", "locks", "--json")
    assert "are stopped" in world.up("down")
    assert "nothing was changed" in world.up("down")
    assert "one: is stopped" in world.up("status", code=1)
    world.up()
    assert world.type(sys.executable, "-c", GET) == "kept\n"
    assert secret not in (world.folder / "arguments").read_text()

    (world.folder / "other").write_text("ab" * 32)
    (world.folder / "other").chmod(0o600)
    world.write('secret-file = "other"', one="", two='zone = "b"', three="")
    assert "is not the secret that one has" in world.up(code=2)


def test_up_grows_group_across_zones_and_replaces_lost_members(world: World) -> None:
    world.add("a1", "a2", "b1", "c1", "b2")
    zones = {name: f'zone = "{name[0]}"' for name in world.hosts}
    world.write("replicas = 1", **zones)
    world.up()
    assert "no majority serves" in world.up("replace", "a1", "a1", code=2)
    world.write("replicas = 3", **zones)
    follow(world, world.up())
    before = members(world)
    assert before.keys() == {"a1", "b1", "c1"}
    assert "cluster" not in tomllib.loads((world.home("a1") / FOLDER / "server.toml").read_text())
    world.type(sys.executable, "-c", HOLDER)
    assert "a2 is no member" in world.up("replace", "a2", code=2)

    world.switch_off("b1")
    assert "replace b1" in world.up(code=1)
    foreign = world.home("b2") / FOLDER / "secret"
    (foreign.parent / "lib/dthreading-former").mkdir(parents=True)
    foreign.write_text("ab" * 32)
    assert "is not the secret that b2 has" in world.up("replace", "b1", code=2)
    shutil.rmtree(foreign.parent)
    follow(world, world.up("replace", "b1"))
    assert members(world).keys() == {"a1", "b2", "c1"}

    world.switch_off("a1")
    shutil.rmtree(world.home("a1") / FOLDER / "data")
    world.boot("a1")
    assert "a1: its data is gone" in world.up(code=1)
    world.up("replace", "a1", "a1")
    assert members(world)["a1"] != before["a1"]

    follow(world, world.up("replace", "c1", "a2"))
    assert members(world).keys() == {"a1", "a2", "b2"}
    assert [*(world.home("c1") / FOLDER).glob("data-*/*")], "its data is put aside"
    assert "Nothing was changed." in world.up()
    assert world.type(sys.executable, "-c", GET) == "kept\n"


def test_up_reports_all_host_problems_before_changing_anything(world: World) -> None:
    world.add("good", "old", "taken", "forgetful", "off", "walled", "late", "used")
    world.script(world.home("old") / "bin/python3", "exit 1")
    world.switch_off("off")
    world.hosts["walled"].cut(world.hosts["good"])
    late = "import sys, time; time.time = lambda now=time.time: now() - 3600; exec(sys.stdin.read())"
    python = Path(sys.executable).resolve()
    world.script(world.home("late") / "bin/python3", f'test "$1" = -c || exec {python} -c "{late}"')
    lines = {"taken": 'address = "10.77.0.3:22"', "forgetful": 'folder = "/run/replica"', "used": 'folder = "~"'}
    world.write(**dict.fromkeys(world.hosts, "") | lines)
    said = world.up(code=2)
    for sentence in (
        "old: it has no Python of 3.11 or later",
        "taken: it cannot listen at 10.77.0.3:22 (Address already in use)",
        "forgetful: /run does not keep what was synced (tmpfs)",
        "off: `ssh 10.77.0.5` fails: ssh: connect to host 10.77.0.5 port 22: Connection refused",
        "walled: it does not reach 10.77.0.1:7450 (timed out)",
        "late: its clock is 3",
        f"used: {world.home('used')} holds other files",
        "Nothing was changed.",
    ):
        assert sentence in said
    assert not world.files()
    assert not (world.folder / ".config").exists(), "not even a secret was made"


def test_up_resumes_after_partial_failure(world: World) -> None:
    world.add("one", "two", "three")
    world.script(world.home("two") / "bin/env", "echo no more processes; exit 1")
    world.write(one="", two="", three="")
    assert "no more processes" in world.up(code=1)
    (world.home("two") / "bin/env").unlink()
    (world.home("two") / "bin/env").symlink_to(shutil.which("env"))
    follow(world, said := world.up())
    assert set(re.findall(r"^(\w+): ", said, re.MULTILINE)) == {"two"}
    assert members(world) == {"one": 1, "two": 2, "three": 3}

    # A replica that cannot start ends the round: the others stay as they are, and serve.
    world.write('metrics = "127.0.0.1:22"', one="", two="", three="")
    said = world.up(code=1)
    assert "has ended" in said
    assert "--metrics" in said
    (broken,) = restarts(said)
    world.type(sys.executable, "-c", HOLDER)
    world.write(one="", two="", three="")
    assert set(re.findall(r"^(\w+): ", world.up(), re.MULTILINE)) == {broken}

    # One that is killed is started again.
    watcher = (world.home("one") / FOLDER / "pid").read_text()
    world.type("ssh", "10.77.0.1", f"read pid _ < /proc/{watcher}/task/{watcher}/children; kill -9 $pid")
    assert "Nothing was changed." in world.up()


def test_up_installs_systemd_user_unit_when_available(world: World) -> None:
    world.add("one")
    home = world.home("one")
    for program in ("systemctl", "loginctl", "journalctl"):
        world.script(home / "bin" / program, f'exec python3 {Path(__file__).with_name("systemd.py")} {program} "$@"')
    world.write(one='folder = "my replica"')
    world.up()
    assert (home / "linger").exists()
    unit = (home / "enabled").resolve()
    assert unit == home / "my replica/dthreading-7450.service"
    if shutil.which("systemd-analyze"):
        assert subprocess.run(["systemd-analyze", "verify", unit], capture_output=True, check=True).stderr == b""
    assert "Nothing was changed." in world.up()
    assert "one: runs, by systemd" in world.up("status")
    assert "dthreading-server ready" in world.up("logs")
    world.write(one='folder = "my replica"\nlease = 20')
    assert restarts(world.up()) == ["one"]
    world.write(one='folder = "another"')
    assert "runs from another `folder`" in world.up(code=2)
    world.write(one='folder = "my replica"')
    world.up("down")
    assert not (home / "enabled").exists()
    assert "one: is stopped" in world.up("status", code=1)
