# SPDX-License-Identifier: Apache-2.0
"""The fault "races" in real programs. Most tests hold a call back for an hour, so that nothing depends on timing."""

import contextlib
import os
import random
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from dthreading._client.settings.environment_check import TEST_BOARD_VARIABLE
from dthreading._client.transport.race_injection import RIVAL_CHANGES
from dthreading.testing.groups import Group
from dthreading.testing.machines import Machines, Program, program_nemesis
from dthreading.testing.machines.races import RaceOrders
from tests.pytest_runs import run
from tests.system.programs import until

pytest_plugins = ["pytester"]

HOUR_S = 3600
LONG_LEASE = {"DTHREADING_LEASE": "300"}

THREADS = """import dthreading, dthreading.queue
stock = dthreading.Dict(name="stock")
len(stock)
input("ready\\n")
"""

GEVENT = f"from gevent import monkey; monkey.patch_all(); import gevent; {THREADS}"

TASKS = """import asyncio, dthreading, dthreading.asyncio as shared
stock, jobs = shared.Dict(name="stock"), shared.Queue(name="jobs")
async def main():
    await stock.get("cups")
    input("ready\\n")
{}
asyncio.run(main())
"""

RIVAL = f"""import dthreading
for _ in range({max(RIVAL_CHANGES)}):
    dthreading.Dict(name="stock").increment("cups")
"""

CUPS = "import dthreading; print(dthreading.Dict(name='stock').get('cups'))"


def in_task(body: str) -> str:
    return TASKS.format("\n".join(f"    {line}" for line in body.strip("\n").splitlines()))


@pytest.fixture(scope="module")
def group() -> Iterator[Group]:
    with Group(1) as made:
        yield made


@pytest.fixture
def machines(group: Group) -> Iterator[Machines]:
    with Machines(group.environment(DTHREADING_NAMESPACE=os.urandom(8).hex())) as made:
        yield made
        made.check()


@contextlib.contextmanager
def raced(
    machines: Machines, text: str, *, wait_s: float = HOUR_S, env: dict[str, str] = LONG_LEASE
) -> Iterator[tuple[Program, RaceOrders]]:
    """Starts the program, and lets it go on from its "ready" in a strike."""
    program = machines("web").start("python", "-c", text, env=env)
    program.wait_for("ready")
    with machines._scene.races.strike(random.Random(1), wait_s) as orders:
        orders.include({program._number: program.name})
        program.send()
        yield program, orders


def until_held(machines: Machines) -> None:
    until(lambda: machines._scene.races._board.taken_until[0])


@pytest.mark.parametrize(
    ("text", "line"),
    [
        pytest.param(f"{THREADS}stock['cups'] = stock.get('cups', 0) - 1", 5, id="thread"),
        pytest.param(f"{GEVENT}stock['cups'] = stock.get('cups', 0) - 1", 5, id="gevent"),
        pytest.param(in_task("await stock.set('cups', await stock.get('cups', 0) - 1)"), 6, id="task"),
        pytest.param(
            f"import dthreading; dthreading.delete('old'); {THREADS}stock['cups'] = stock.get('cups', 0) - 1",
            5,
            id="after deletion",
        ),
    ],
)
def test_change_waits_until_it_is_overtaken(machines: Machines, text: str, line: int) -> None:
    with raced(machines, text) as (program, orders):
        until_held(machines)
        machines("rival").run("python", "-c", RIVAL, env=LONG_LEASE)
        program.check()
    (report,) = orders.new_reports()
    assert report._replace(at=0) == ("web", 0, f"<string>:{line}", "on Dict 'stock', after reading it")
    assert not program.stderr


@pytest.mark.parametrize(
    "text",
    [
        pytest.param(
            f"""{GEVENT}held = gevent.spawn(lambda: stock.update(cups=stock.get("cups", 7)))
while len(dthreading.Dict(name="go")) == 0:
    gevent.sleep(0.01)
print("runs", held.dead)
held.get()""",
            id="gevent",
        ),
        pytest.param(
            in_task("""
async def change():
    await stock.set("cups", await stock.get("cups", 7))
held = asyncio.create_task(change())
while await shared.Dict(name="go").get("now") is None:
    await asyncio.sleep(0.01)
print("runs", held.done())
await held"""),
            id="task",
        ),
    ],
)
def test_held_call_blocks_no_other_and_goes_on_after_strike(machines: Machines, text: str) -> None:
    with raced(machines, text) as (program, _):
        until_held(machines)
        machines("other").run("python", "-c", "import dthreading; dthreading.Dict(name='go')['now'] = 1")
        assert program.wait_for("runs") == "runs False"
    program.check()
    assert machines("other").run("python", "-c", CUPS).stdout == "7\n"


@pytest.mark.parametrize(
    "text",
    [
        pytest.param(
            f"""{THREADS}lock, jobs = dthreading.Lock(name="orders"), dthreading.queue.Queue(name="jobs")
len(stock)
assert lock.acquire(timeout={HOUR_S})
len(stock)
lock.release()
len(stock)
assert lock.acquire(blocking=False)
jobs.qsize()
jobs.put(1, timeout={HOUR_S})""",
            id="thread with timeouts",
        ),
        pytest.param(
            in_task(f"""
for lock in shared.Lock(name="orders"), shared.Semaphore(name="seats"):
    await stock.get("cups")
    assert await lock.acquire(timeout={HOUR_S})
jobs.qsize()
await jobs.put_many([1], timeout={HOUR_S})"""),
            id="task with timeouts",
        ),
        pytest.param(
            in_task("""
jobs.qsize()
jobs.put_nowait(1)
blocking = dthreading.Dict(name="stock")
blocking["cups"] = len(blocking)"""),
            id="calls that block the loop",
        ),
    ],
)
def test_calls_that_must_not_wait_are_not_held(machines: Machines, text: str) -> None:
    with raced(machines, text) as (program, _):
        program.check()


HELD_PUT = """
async def put_first():
    jobs.qsize()
    await jobs.put(0)
first = asyncio.create_task(put_first())
await asyncio.sleep(0)
"""


def test_later_calls_of_process_stay_behind_held_one(machines: Machines) -> None:
    body = """later = [asyncio.create_task(jobs.put(number)) for number in (1, 2, 3)]
await asyncio.sleep(0)
later.append(shared.Event(name="done").set())
print("begun")
await asyncio.gather(first, *later)
print("got", [jobs.get_nowait() for _ in range(4)])"""
    with raced(machines, in_task(HELD_PUT + body)) as (program, _):
        program.wait_for("begun")
        text = """import dthreading, dthreading.queue
print(dthreading.queue.Queue(name="jobs").qsize(), dthreading.Event(name="done").is_set())"""
        assert machines("other").run("python", "-c", text).stdout == "0 False\n"
    assert program.wait_for("got") == "got [0, 1, 2, 3]"


@pytest.mark.parametrize(
    "call",
    [
        "assert jobs.qsize() == 1",
        "jobs.put_nowait(1); assert jobs.get_nowait() == 0",
        f"assert await jobs.get_many(1, timeout={HOUR_S}) == [0]",
        "assert await jobs.get() == 0",
        "import dthreading.queue; assert dthreading.queue.Queue(name='jobs').get() == 0",
    ],
)
def test_call_that_cannot_wait_ends_hold_and_follows_it(machines: Machines, call: str) -> None:
    with raced(machines, in_task(f"{HELD_PUT}{call}\nawait first")) as (program, _):
        program.check()


def test_cancelled_put_is_undone_at_once(machines: Machines) -> None:
    body = "first.cancel()\nawait asyncio.wait([first])\nassert first.cancelled()\nassert jobs.qsize() == 0"
    with raced(machines, in_task(HELD_PUT + body)) as (program, _):
        program.check()


def test_cancelled_change_has_happened_unless_it_raises(machines: Machines) -> None:
    body = """
cups, done = await stock.get("cups", 7), None
try:
    async with asyncio.timeout(0):
        await stock.set("cups", cups)
        done = cups
except TimeoutError:
    pass
assert await stock.get("cups") == done"""
    with raced(machines, in_task(body)) as (program, _):
        program.check()


def test_held_call_goes_on_while_its_loop_is_blocked(machines: Machines) -> None:
    with raced(machines, in_task(f"{HELD_PUT}input('blocks\\n')")) as (program, _):
        program.wait_for("blocks")
    machines("other").run("python", "-c", "import dthreading.queue as q; assert q.Queue(name='jobs').get() == 0")


def test_tasks_of_one_program_overtake_each_other(machines: Machines) -> None:
    body = """
async def count():
    while True:
        await stock.set("cups", await stock.get("cups", 0) + 1)
        await asyncio.sleep(0.01)
await asyncio.gather(count(), count())"""
    with raced(machines, in_task(body), wait_s=0.2) as (_, orders):
        until(lambda: any(report.line == "<string>:8" for report in orders.new_reports()))


@pytest.mark.deep
@pytest.mark.parametrize("start", [THREADS, GEVENT], ids=["thread", "gevent"])
def test_lease_is_renewed_during_hold(machines: Machines, start: str) -> None:
    text = f"""{start}lock = dthreading.Lock(name="orders")
assert lock.acquire(blocking=False)
stock["cups"] = stock.get("cups", 0)
lock.release()"""
    with raced(machines, text, env={"DTHREADING_LEASE": "5"}) as (program, _):
        until_held(machines)
        rival = machines("rival").start("python", "-c", "import dthreading; dthreading.Lock(name='orders').acquire()")
        time.sleep(7)  # an expiry is what must not happen
        assert rival.running
    program.check()


def test_no_lock_is_kept_during_strike(machines: Machines) -> None:
    text = """import dthreading
lock = dthreading.Lock(name="orders")
print("ready")
while True:
    with lock:
        pass"""
    program = machines("web").start("python", "-c", text, env=LONG_LEASE)
    races = machines._scene.races
    until(lambda: "(kept)" in str(machines._holders.sessions()))
    with races.strike(random.Random(1), 0.001) as orders:
        orders.include({program._number: program.name})
        until(lambda: "(kept)" not in str(machines._holders.sessions()))
        grants = races.grants_of(["Lock orders"])
        until(lambda: races.grants_of(["Lock orders"]) > grants + 100)
        assert "(kept)" not in str(machines._holders.sessions())


@pytest.mark.parametrize("board", ["", "0", "zero:{board}", "0:{folder}/missing", "0:{folder}/empty", "0:{folder}"])
def test_program_runs_without_usable_board(machines: Machines, tmp_path: Path, board: str) -> None:
    (tmp_path / "empty").touch()
    value = board.format(folder=tmp_path, board=machines._scene.races._path)
    text = f"{THREADS}stock['cups'] = len(stock)"
    program = machines("web").run("env", f"{TEST_BOARD_VARIABLE}={value}", "python", "-c", text, input="\n")
    assert not program.stderr


def test_report_that_cannot_be_written_does_no_harm(machines: Machines) -> None:
    with raced(machines, f"{THREADS}stock['cups'] = len(stock)") as (program, _):
        Path(machines._scene.races._board.reports_path).mkdir()
        until_held(machines)
        machines("rival").run("python", "-c", RIVAL, env=LONG_LEASE)
        program.check()
    assert not program.stderr


def test_program_outside_of_harness_has_plain_client() -> None:
    text = """import sys, dthreading.asyncio
from dthreading._client.transport import client, runtime as client_class
assert client_class.ProcessClient is client.Client
assert not [name for name in sys.modules if name.startswith("dthreading._client.transport.race")]"""
    subprocess.run([sys.executable, "-c", text], check=True)


COUNTS = """import time, dthreading
stock = dthreading.Dict(name="stock")
print("ready", len(stock))
while True:
    stock["cups"] = stock.get("cups", 0) + 1
    time.sleep(0.01)
"""


def test_strike_ends_with_its_effects_and_spares_other_programs(
    machines: Machines, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(program_nemesis, "RACES_S", 0)
    monkeypatch.setattr(program_nemesis, "GIVE_UP_S", HOUR_S)
    monkeypatch.setattr(program_nemesis, "TOTAL_MAX_S", HOUR_S)
    for machine in machines("web", "spared"):
        machine.start("python", "-c", COUNTS, env=LONG_LEASE).wait_for("ready")
    with machines.nemesis("races", on="web", every=HOUR_S, lasts=1) as nemesis:
        nemesis.wait()
    shown = re.findall(r"(\w+) +is overtaken at (.*)", machines.story())
    assert shown == [("web", "<string>:5, on Dict 'stock', after reading it")]
    assert machines._caveats() == []
    assert not any(machines._scene.races._board.wait_ms)


SUMMARY = """
def count():
    stock = dthreading.Dict(name="stock")
    print("ready", len(stock))
    while True:
        stock["cups"] = stock.get("cups", 0) + 1
        time.sleep(0.01)

def test_alone(machines):
    machines("web").start(count).wait_for("ready")
    with machines.nemesis("races"):
        pass

def test_fails(machines):
    for machine in machines("one", "two"):
        machine.start(count).wait_for("ready")
    with machines.nemesis("races"):
        while "overtaken" not in machines.story():
            time.sleep(0.05)
    assert False
"""


@pytest.mark.usefixtures("outside")
@pytest.mark.parametrize("options", [(), pytest.param(("-n2",), marks=pytest.mark.deep)], ids=["plain", "xdist"])
def test_pytest_names_shortfall_and_overtaken_line(pytester: pytest.Pytester, options: tuple[str, ...]) -> None:
    said = run(pytester, SUMMARY, "--dthreading=1", "-q", *options, passed=1, failed=1)
    assert '::test_alone has passed, but "races" has made only 0 of 12 calls that another caller overtook' in said
    assert re.search(r"(one|two) +is overtaken at test_it.py:9, on Dict 'stock'", said)
