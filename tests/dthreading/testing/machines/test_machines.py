# SPDX-License-Identifier: Apache-2.0
"""Test machines: running programs on them, and the nemesis that injects faults into those programs."""

from __future__ import annotations

import re
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from dthreading._system.processes import find
from dthreading.testing import NotHere
from dthreading.testing.groups import Group
from dthreading.testing.machines import Machines, hosts
from tests.pytest_runs import require_machines, run
from tests.system.programs import until

pytest_plugins = ["pytester"]

PAGE = (Path(__file__).resolve().parents[4] / "docs" / "testing.md").read_text(encoding="utf-8")

ECHO = "import sys\nprint('ready')\nfor line in sys.stdin: print('heard', line.strip())"
HOLDS = """
import contextlib, time, dthreading
lock = dthreading.Lock(name="orders")
while True:
    with contextlib.suppress(dthreading.LockLost), lock:
        print("has it")
        while lock.fence:
            time.sleep(0.05)
    print("lost it")
"""


@pytest.fixture(scope="module")
def group() -> Iterator[Group]:
    with Group(1) as made:
        yield made


@pytest.fixture
def machines(group: Group, request: pytest.FixtureRequest) -> Iterator[Machines]:
    with Machines(group.environment(DTHREADING_NAMESPACE=request.node.name)) as made:
        yield made


def test_program_send_wait_for_and_stop(machines: Machines) -> None:
    echo = machines("web").start("python", "-c", ECHO)
    for word in ("one", "two"):
        echo.send(word)
    assert [echo.wait_for("heard"), echo.wait_for("heard")] == ["heard one", "heard two"]
    assert echo.stop() == -signal.SIGTERM
    assert echo.stdout == "ready\nheard one\nheard two\n"
    with pytest.raises(AssertionError, match="web has ended with status -15 and not said 'heard'"):
        echo.wait_for("heard")
    with pytest.raises(ProcessLookupError, match="nothing was struck"):
        echo.kill()
    echo.restart()
    echo.wait_for("ready")
    machines.check()


def test_run_waits_for_command_and_raises_on_failure(machines: Machines) -> None:
    web = machines("web")
    assert web.run("cat", input="x" * 200_000).stdout == "x" * 200_000
    failing = ("sh", "-c", "echo $WHY >&2; exit 3")
    with pytest.raises(subprocess.CalledProcessError, match="status 3") as failed:
        web.run(*failing, env={"WHY": "no stock"})
    assert failed.value.stderr == "no stock\n"
    assert web.run(*failing, check=False).returncode == 3
    machines.check()
    machines.timeout = 0.05
    with pytest.raises(TimeoutError, match=r"web.4 has not ended after 0.05 s \(machines.timeout\)"):
        web.run("sleep", "3600")
    with pytest.raises(TimeoutError, match=r"web.5 has not said 'no' after 0.05 s"):
        web.start("sh", "-c", "while echo yes; do sleep 0.01; done").wait_for("no")


def test_unnoticed_program_failure_is_reported(machines: Machines) -> None:
    program = machines("web").start("python", "-m", "no_such_shop")
    until(lambda: not program.running)
    with pytest.raises(AssertionError, match=r"(?s)web has ended with status 1.*No module named no_such_shop"):
        machines.check()


def divide(a: int, *, by: int) -> float:
    return a / by


def test_call_runs_function_on_machine(machines: Machines) -> None:
    web = machines("web")
    assert web.call(Path.cwd) == web.folder.resolve()
    with pytest.raises(ZeroDivisionError) as failed:
        web.call(divide, 1, by=0)
    assert "in divide" in failed.value.__notes__[0]
    with pytest.raises(subprocess.CalledProcessError):
        web.call(sys.exit, 4)
    with socket.socket() as unsendable, pytest.raises(TypeError, match="cannot be sent to a machine"):
        web.call(print, unsendable)


def test_programs_inherit_import_path_of_test(
    machines: Machines, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "site-packages").mkdir()
    (tmp_path / "site-packages" / "shop.py").write_text("print('open')")
    monkeypatch.syspath_prepend(tmp_path / "site-packages")
    monkeypatch.chdir(tmp_path)
    web = machines("web")
    assert web.run("python", "-m", "shop").stdout == web.run("python", "site-packages/shop.py").stdout == "open\n"


def test_put_and_get_copy_files(machines: Machines, tmp_path: Path) -> None:
    one, two = machines("one", "two")
    (tmp_path / "orders").write_text("b\na\n")
    one.put(tmp_path / "orders")
    one.run("sort", "-o", "sorted", "orders")
    assert one.get("sorted", tmp_path).read_text() == "a\nb\n"
    assert not list(two.folder.iterdir())


@pytest.mark.parametrize("name", ["", "a b", "../up", "group"])
def test_invalid_machine_name_raises(machines: Machines, name: str) -> None:
    with pytest.raises(ValueError, match="no name for a machine"):
        machines(name)


@pytest.mark.skipif(sys.platform != "linux", reason="looks into /proc")
def test_child_processes_end_with_program_or_killed_test(machines: Machines) -> None:
    text = """
import time
from dthreading.testing.machines import Machines
print(Machines()("inner").start("sh", "-c", "sleep 3600 & echo $!; wait").wait_for(""))
time.sleep(3600)
"""
    web = machines("web")
    for command in (("sh", "-c", "sleep 3600 & echo $!; wait"), ("python", "-c", text)):
        child = int(web.start(*command).wait_for(""))
        assert find(child)
        web.kill()
        until(lambda: not find(child))


def test_machines_reach_each_other_and_exposed_ports(machines: Machines) -> None:
    require_machines()
    one, two = machines("one", "two")
    assert one.run("uname", "-n").stdout == "one\n"
    two.start("python", "-m", "http.server", "8000").wait_for("Serving")
    connects = "import socket, sys; socket.create_connection(sys.argv[1].split(':'), float(sys.argv[2]))"
    one.cut(two)
    assert one.run("python", "-c", connects, f"{two.address}:8000", 0.2, check=False).returncode
    with socket.create_server(("127.0.0.1", 0)) as database:
        one.run("python", "-c", connects, machines.expose("{}:{}".format(*database.getsockname())), 60)
        database.accept()[0].close()
    one.mend()
    one.run("python", "-c", connects, f"{two.address}:8000", 60)
    with pytest.raises(ValueError, match="no other machine 'mars'"):
        one.cut("mars")


def test_without_namespaces_only_link_faults_are_unavailable(group: Group, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hosts, "missing", lambda: "this is a Mac")
    with Machines(group.environment()) as machines:
        web = machines("web")
        web.start("python", "-c", HOLDS).wait_for("has it")
        web.kill()
        for touches_a_link in (web.cut, lambda: machines.nemesis("cut")):
            with pytest.raises(NotHere, match="this is a Mac"):
                touches_a_link()
        assert machines.story().startswith("all machines share this host's network: this is a Mac")


def with_clocks(machines: Machines, *names: str) -> Any:
    try:
        return machines(*names, clocks=True)
    except NotHere as reason:
        pytest.skip(str(reason))


def test_clock_jump_affects_running_program(machines: Machines) -> None:
    web = with_clocks(machines, "web")
    text = "import datetime, time\nwhile input() or True: time.sleep(0.001); print(datetime.datetime.now().timestamp())"
    program = web.start("python", "-c", text)
    for jump, days in ((0, 0), (10, 10), (-30, -20)):
        web.move_clock(jump * 86400)
        program.send()
        assert round((float(program.wait_for(".")) - time.time()) / 86400) == days
    with machines.nemesis("clock"):
        pass
    assert len(re.findall("has its clock moved", machines.story())) >= 5, "there, and back"
    with pytest.raises(ValueError, match="clocks=True"):
        machines("other").move_clock(1)


@pytest.mark.parametrize("kind", ["pause", "cut", "kill"])
def test_nemesis_makes_chosen_victim_lose_its_lock(machines: Machines, kind: str) -> None:
    if kind == "cut":
        require_machines()
    victim = machines("victim").start("python", "-c", HOLDS)
    victim.wait_for("has it")
    rival = machines("rival").start("python", "-c", HOLDS)
    until(lambda: any(row["waits"] for row in machines._sessions()))
    with machines.nemesis(kind, on="victim", lasts=0) as nemesis:
        nemesis.wait()
    rival.wait_for("has it")
    if kind != "kill":
        victim.wait_for("lost it")
    assert len(victim.pids) > 1 or kind != "kill"
    assert victim.running
    assert re.search(r"victim is (paused|killed|cut off from the group) while it holds ", str(nemesis))
    assert "rival" not in str(nemesis)
    machines.check()


def test_pause_nemesis_ends_despite_grace_period(machines: Machines) -> None:
    machines("alone").start("python", "-c", HOLDS).wait_for("has it")
    with machines.nemesis("pause", lasts=0) as nemesis:
        nemesis.wait()
    assert re.search("is paused\n.* has no lease any more\n.* goes on", machines.story())


def test_nemesis_is_deterministic_for_a_seed(machines: Machines) -> None:
    for machine in with_clocks(machines, "a", "b", "c"):
        machine.start("sleep", "3600")
    told = []
    for _ in range(2):
        with machines.nemesis("clock", every=0.001, seed=7) as nemesis:
            nemesis.wait(strikes=10)
        told.append([line.partition(" s  ")[2] for line in str(nemesis).splitlines()[1:11]])
    assert told[0] == told[1]
    assert len(set(told[0])) > 3


def test_nemesis_without_victim_fails(machines: Machines) -> None:
    with pytest.raises(AssertionError, match="struck nothing"), machines.nemesis("kill"):
        pass
    with pytest.raises(ValueError, match="no machine 'mars'"):
        machines.nemesis("kill", on=["mars"])


@pytest.mark.usefixtures("outside")
def test_documented_example_fails_without_fences(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> None:
    """The example of the page, with the fences left out, and as many strikes as it takes."""
    monkeypatch.setenv("DTHREADING_KEEP_LOCKS", "0")  # holds of a kept lock have no fences for the story
    (example,) = re.findall(r"test_orders.py -->\n```python\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)
    example = example.replace("= lock.fence", "= None")
    example = example.replace("nemesis.wait(strikes=3)", "for _ in range(30): nemesis.wait(); orders.check()")
    said = run(pytester, example, "--dthreading=1", "--nemesis-seed=5", failed=1)
    assert "begins with seed=5" in said
    story = r"(web\d) +is paused\n.*\1 +LOST WRITE in orders: [^\n]* the fence went back from \d+ to \d+\n"
    assert re.search(story, said, re.DOTALL)
    assert "dthreading/testing" not in said, "our frames are hidden"


COMMANDED = """
def open_shop():
    dthreading.Event(name="open").set()

@pytest.mark.parametrize("time", range(2))
def test_shares_its_objects_with_its_machines(machines, time):
    assert not dthreading.Event(name="open").is_set()
    machines("web").call(open_shop)
    assert dthreading.Event(name="open").is_set()

def test_waits_for_what_never_comes(machines):
    machines.timeout = 0.1
    dthreading.Event(name="open").wait()

def test_overlooks_a_failure(machines):
    program = machines("web").start("sh", "-c", "echo no stock; exit 2")
    while program.running:
        time.sleep(0.01)
"""


@pytest.mark.usefixtures("outside")
@pytest.mark.parametrize(
    ("options", "skipped"),
    [(["--import-mode=importlib"], 0), pytest.param(["--machines=2"], 4, marks=pytest.mark.deep)],
)
def test_machines_fixture_uses_group_and_namespace_of_its_test(
    pytester: pytest.Pytester, options: list[str], skipped: int
) -> None:
    if skipped:
        require_machines()
    said = run(pytester, COMMANDED, "--dthreading=1", *options, passed=2, failed=2, skipped=skipped)
    assert "this test has waited for Event open for 0.1 s (machines.timeout)" in said
    assert re.search(r"What happened on the machines -+\n(.*\n)+.* web +\| no stock\n.* web +ends with status 2", said)
