# SPDX-License-Identifier: Apache-2.0
"""`dthreading why`, `sessions` and `release`: holders, their stacks, what they wait for, and forced release."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster import ROOT, Cluster
from tests.command_runner import run
from tests.dthreading.commands.harness import SERVERS, entry, party
from tests.system.programs import Programs, temporary_home, unconfigured_environment, until

PATIENCE_S = "600"
SILENT = "  its process does not report its stack: it is stopped or hangs"

HOLDER = """
    other = threading.Lock(name=sys.argv[2])
    def work():
        with threading.Lock(name=sys.argv[1]):
            say("holds")
            told()  # stands here
            with other:
                say("has both")
    work()
"""


@pytest.fixture(scope="module")
def group() -> Iterator[Cluster]:
    with Cluster(3, memory=True) as cluster:
        yield cluster


@pytest.fixture
def programs(group: Cluster, tmp_path: Path) -> Iterator[Programs]:
    with Programs(group.client_environment(DTHREADING_LEASE=PATIENCE_S, DTHREADING_NAMESPACE="shop"), tmp_path) as all_:
        yield all_


def why(environment: dict[str, str], name: str) -> str:
    done = run(["-m", "dthreading.commands", "why", name], environment)
    assert done.returncode == 0, done.stderr
    return done.stdout


def why_with_stacks(environment: dict[str, str], name: str) -> str:
    """Repeats `why` until every program has reported its stack within the second that it is given."""
    said = [SILENT]

    def all_have() -> bool:
        said[0] = why(environment, name)
        return SILENT not in said[0]

    until(all_have)
    return said[0]


def test_why_follows_wait_chain_across_programs(group: Cluster, programs: Programs) -> None:
    """Each holds what the other waits for. Their stacks are shown, whichever replica they are connected to."""
    (first, second, _), folder = group.servers.split(","), programs.folder
    mill = programs(HOLDER, "stock", "orders", script="mill", DTHREADING_SERVERS=first)
    mill.hears("holds")
    text = (folder / "mill.py").read_text().splitlines()
    stands, called = text.index("        told()  # stands here") + 1, text.index("work()") + 1
    header, place = why_with_stacks(group.client_environment(), "stock").splitlines()
    assert header.startswith("Lock 'stock' of shop is held by mill.py ")
    assert header.endswith(" s")
    # `told` is a function of the program, too, and waits for a line.
    assert place.endswith(f", called from {folder}/mill.py:{stands}, called from {folder}/mill.py:{called}")

    store = programs(HOLDER, "orders", "stock", script="store", DTHREADING_SERVERS=second)
    store.hears("holds")
    store.tell()
    waits = f"  at {folder}/store.py:{stands + 1}, called from {folder}/store.py:{called}"
    group.until(lambda: group.leader().ask("locks", "stock")[0]["waiting"])
    holder, _, waiter, place = why_with_stacks(group.client_environment(), "stock").splitlines()
    assert "mill.py" in holder
    assert waiter.startswith("1. store.py ")
    assert " in Lock.acquire, for " in waiter
    assert place == waits

    mill.tell()
    group.until(lambda: group.leader().ask("locks", "orders")[0]["waiting"])
    group.until(lambda: all(node.ask("status")["deadlocks"] for node in group.nodes))
    said = why(group.client_environment(), "stock")
    assert "  which waits for Lock 'orders' of shop, held by store.py " in said
    assert "  which waits for Lock 'stock' of shop, held by mill.py " in said
    assert "  That is a deadlock: 2 threads or tasks wait for each other\n    (a) store.py " in said
    assert f" waits in Lock.acquire of 'stock' for (b)\n      {waits}\n    (b) mill.py " in said


def test_why_shows_stack_in_embedded_group(tmp_path: Path) -> None:
    """Its clients need no secret, which must not make them look like older clients."""
    with temporary_home() as home:
        nothing = unconfigured_environment(home, PYTHONPATH=str(ROOT))
        with Programs(nothing, tmp_path) as programs:
            programs(HOLDER, "stock", "orders", script="mill").hears("holds")
            assert f", called from {tmp_path}/mill.py:" in why_with_stacks(nothing, "stock")


def test_why_reports_stopped_holder(group: Cluster, programs: Programs) -> None:
    program = programs(HOLDER, "stuck", "another")
    program.hears("holds")
    program.stop()
    _, place = why(group.client_environment(), "stuck").splitlines()
    assert place == SILENT


def test_sessions_lists_sessions_and_their_holds(group: Cluster, programs: Programs) -> None:
    programs(HOLDER, "held", "another", script="holder").hears("holds")
    done = run(["-m", "dthreading.commands", "sessions"], group.client_environment())
    assert done.returncode == 0, done.stderr
    header, *rows = done.stdout.splitlines()
    assert header.split() == ["SESSION", "PROGRAM", "NAMESPACE", "HERE", "LEASE", "HOLDS", "WAITS", "FOR"]
    (row,) = [row for row in rows if "holder.py" in row]
    assert row.split()[-5:] == ["600", "s", "Lock", "held", "-"]
    asked = run(["-m", "dthreading.commands", "sessions", "--json"], group.client_environment())
    (session,) = [one for one in json.loads(asked.stdout)["sessions"] if "holder.py" in one["label"]]
    assert session["holds"] == ["Lock held"]
    assert session["for_s"] >= 0


def release(group: Cluster, *words: str) -> str:
    done = run(["-m", "dthreading.commands", "release", *words], group.client_environment())
    assert done.returncode == (0 if "--force" in words else 2)
    return done.stdout or done.stderr


@pytest.mark.parametrize("kind", ["Lock", "RLock"])
def test_forced_release_takes_only_the_named_lock(group: Cluster, programs: Programs, kind: str) -> None:
    """The holder's release raises LockLost, and it keeps its other locks."""
    name = f"taken {kind}"
    holder = programs(
        """
        taken, kept = getattr(threading, sys.argv[1])(name=sys.argv[2]), threading.Lock(name="kept " + sys.argv[1])
        taken.acquire(), kept.acquire()
        if sys.argv[1] == "RLock":
            taken.acquire()
        say(taken.fence)
        told()
        if sys.argv[1] == "RLock":
            taken.release()
        try:
            taken.release()
        except threading.LockLost:
            say("lost")
        kept.release()
        """,
        kind,
        name,
        script="holder",
    )
    fence = int(holder.hears())
    follower = programs(
        HOLDER.replace("with threading.Lock", f"with threading.{kind}"), name, "another", script="follower"
    )
    group.until(lambda: group.leader().ask("locks", name)[0]["waiting"])
    assert f"{kind} {name!r} of shop is held by holder.py " in release(group, name)
    assert f"took {kind} {name!r} of shop from holder.py " in release(group, name, "--force")
    follower.hears("holds")
    assert group.leader().ask("locks", name)[0]["fence"] > fence
    for node in group.nodes:
        said = f"the lock {name!r} of 'shop' was taken from session "
        group.until(lambda node=node: said in node.log_text())
        assert " by force: " in node.log_text()
    holder.tell()
    holder.ends(says=("lost",))
    follower.tell()
    follower.ends(says=("has both",))


def test_ending_session_releases_all_its_holds(group: Cluster, programs: Programs) -> None:
    """Permits have no fence, so they can only be taken together with the session."""
    holder = programs(
        """
        permits = threading.Semaphore(2, name="permits")
        permits.acquire(), permits.acquire()
        say("holds")
        threading.Event(name="never").wait()
        """,
        script="hoarder",
    )
    holder.hears("holds")
    assert "Semaphore 'permits' of shop is not a lock: --session takes" in release(group, "permits")
    (party,) = group.leader().ask("locks", "permits")[0]["holders"]
    assert party["permits"] == 2
    session = str(party["session"])
    assert "hoarder.py" in release(group, "--session", session)
    assert "took Semaphore permits from hoarder.py " in release(group, "--session", session, "--force")
    group.until(lambda: not group.leader().ask("sessions", int(session)))
    refused = run(["-m", "dthreading.commands", "release", "--session", session, "--force"], group.client_environment())
    assert refused.returncode == 2
    assert f"there is no session {session}" in refused.stderr


def test_why_says_how_to_clear_what_an_earlier_run_has_ended(programs: Programs) -> None:
    programs("queue.Queue(name='spent').shutdown(); threading.Barrier(2, name='aborted').abort()").ends()
    until(lambda: "  It was shut down by an earlier run\n" in why(programs.environment, "spent"))
    said = why(programs.environment, "aborted")
    assert "  It was broken by an earlier run\n" in said
    assert "`dthreading delete aborted --namespace shop --servers 127.0.0.1:" in said


def test_why_shows_each_open_block_with_its_line(programs: Programs) -> None:
    source = """
        import asyncio, dthreading.asyncio
        async def work(jobs):
            async with jobs.task():
                say("has both")
                await asyncio.Event().wait()  # in the task
        jobs = queue.Queue(name="busy")
        jobs.put_many(range(4))
        with jobs.tasks(2):
            asyncio.run(work(dthreading.asyncio.Queue(name="busy")))  # in the thread
    """
    programs(source, script="worker").hears("has both")
    text = (programs.folder / "worker.py").read_text().splitlines()
    _, oldest, hint, *lines = why_with_stacks(programs.environment, "busy").splitlines()
    assert oldest.startswith("  The oldest item has been there for ")
    assert "no max_deliveries" in hint
    for head, place, count, mark in ((*lines[:2], "2 items", "thread"), (*lines[2:], "1 item", "task")):
        assert head.startswith(f"A task() block has {count}: worker.py ")
        assert head.endswith(" s")
        assert f"worker.py:{next(at for at, line in enumerate(text, 1) if line.endswith(f'in the {mark}'))}" in place


@pytest.mark.deep
@pytest.mark.parametrize("way", ["thread", "task"])
def test_why_shows_transaction_that_waits_for_room(group: Cluster, programs: Programs, way: str) -> None:
    source = """
        import dthreading.asyncio as asyncio
        from dthreading.queue import Queue
        way = sys.argv[1]
        lock, results = threading.Lock(name=f"guard of {way}"), Queue(1, name=f"results of {way}")
        def in_thread():
            with lock, threading.Transaction() as t:  # thread
                t.put(results, 2)
        async def in_task():
            async with threading.Transaction() as t:  # task
                t.put(results, 2)
        results.put(1)
        say("full")
        in_thread() if way == "thread" else asyncio.run(in_task())
    """
    programs(source, way, script="stage").hears("full")
    script = programs.folder / "stage.py"
    line = next(number for number, text in enumerate(script.read_text().splitlines(), 1) if text.endswith(f"# {way}"))
    group.until(lambda: group.leader().ask("locks", f"results of {way}")[0]["waiting"])
    *_, waiter, place = why_with_stacks(group.client_environment(), f"results of {way}").splitlines()
    assert waiter.startswith("1. stage.py ")
    assert " in a transaction, for " in waiter
    assert place.startswith(f"  at {script}:{line}")
    if way == "thread":
        assert "which waits for Queue 'results of thread'" in why(group.client_environment(), "guard of thread")


def test_why_gives_command_that_shows_failed_items(command, fake_group) -> None:
    fake_group.objects = [entry("my jobs", "Queue", size=0, unfinished=0, max_deliveries=1, failed=2)]
    advice = f"  `dthreading show 'my jobs' --namespace shop {SERVERS}` says why items have failed"
    assert advice in command("why", "my jobs").out.splitlines()


@pytest.mark.parametrize(
    ("fields", "has_hint"),
    [
        ({}, True),
        ({"max_deliveries": 3}, False),
        ({"unserved_s": 3600}, False),
        ({"kind": "SimpleQueue"}, False),
        ({"name": "jobs.failed"}, False),
    ],
)
def test_why_says_that_served_backlog_has_no_max_deliveries(command, fake_group, fields, has_hint) -> None:
    queue = entry("jobs", "Queue", size=1, unfinished=1, oldest={"for_s": 5}) | fields
    fake_group.objects = [queue]
    said = command("why", queue["name"]).out
    assert "The oldest item" in said
    assert ("no max_deliveries" in said) == has_hint


def test_why_counts_entries_of_container(command, fake_group) -> None:
    fake_group.objects = [entry("prices", "Dict", entries=2)]
    show = f"dthreading show prices --namespace shop {SERVERS}"
    assert command("why", "prices").out.endswith(f" has 2 entries: see `{show}`\n")


def test_why_shows_command_of_dthreading_lock_and_no_stack(command, fake_group) -> None:
    fake_group.objects = [entry("deploy", holders=[party(2, label="lock -- sh deploy.sh one:77")])]
    assert command("why", "deploy").out.splitlines()[1:] == ["  it is `dthreading lock`, for the command sh deploy.sh"]
    assert not fake_group.queries


def test_why_reports_holder_whose_thread_has_ended(group: Cluster, programs: Programs) -> None:
    source = """
        lock = threading.Lock(name="left")
        thread = threading.Thread(target=lock.acquire)
        thread.start()
        thread.join()
        say("holds")
        sys.stdin.readline()
    """
    programs(source).hears("holds")
    assert "has ended" in why_with_stacks(group.client_environment(), "left")


def test_why_shows_where_busy_and_idle_workers_of_a_pool_stand(group: Cluster, programs: Programs) -> None:
    """Their tasks run only dthreading's own code, but have not ended."""
    programs.run(["-m", "dthreading.commands", "worker", "mill", "--processes", "2"], "worker")
    programs("""
        import signal
        from dthreading.futures import Executor
        Executor(0, name="mill").submit(signal.pause).result()
    """)

    def one_is_busy_and_one_waits() -> bool:
        return any(queue["holders"] and queue["waiters"] for queue in group.leader().ask("locks", "futures.mill"))

    until(one_is_busy_and_one_waits)
    _, holder, holder_place, waiter, waiter_place = why_with_stacks(programs.environment, "futures.mill").splitlines()
    assert holder.startswith("A task() block has 1 item: ")
    assert waiter.startswith("1. ")
    for place in (holder_place, waiter_place):
        assert place.startswith("  at "), place
        assert "dthreading/futures/" in place


@pytest.mark.parametrize(
    ("fields", "holder", "free"),
    [
        ({"holders": [party(1, thread=0, permits=700)]}, "held by job1.py (session 1): 700 permits", ["324 of 1024"]),
        ({"holders": [party(1, thread=0)]}, "held by job1.py (session 1)", ["324 of 1024"]),
        ({"counter": True, "lifetime": "automatic"}, "held by nobody", ["324"]),
        ({"holders": [party(1, thread=0)], "kept": True}, "kept by job1.py (session 1)", []),
    ],
    ids=["limit", "older replica", "signals", "kept"],
)
def test_why_counts_the_permits_of_a_semaphore(command, fake_group, fields, holder, free) -> None:
    fake_group.objects = [entry("memory", "BoundedSemaphore", value=324, initial=1024, counter=False) | fields]
    first, *others = command("why", "memory").out.splitlines()
    assert first.endswith(holder)
    assert others == [f"Free permits: {count}" for count in free]


@pytest.mark.parametrize(
    ("kind", "fields", "state"),
    [
        ("Event", {"set": True}, "set by an earlier run"),
        ("Semaphore", {"counter": True, "value": 3, "initial": 2}, "left with more permits than its limit of 2 by an"),
        ("Semaphore", {"counter": True, "value": 1, "initial": 2}, "left with 1 permit instead of 2 by an earlier run"),
    ],
)
def test_why_names_lasting_state_and_its_cure(command, fake_group, kind, fields, state) -> None:
    fake_group.objects = [entry("left", kind, lifetime="named", **fields)]
    said = command("why", "left").out
    assert f"  It was {state}" in said
    assert f"`dthreading delete left --namespace shop {SERVERS}` clears it;" in said


def test_why_says_that_set_event_in_use_can_be_deleted_only_later(command, fake_group) -> None:
    fake_group.objects = [entry("stop", "Event", lifetime="named", attached=1, set=True)]
    said = command("why", "stop").out
    assert "  It was set\n" in said
    assert "clears it once no program uses it" in said


@pytest.mark.parametrize(
    ("kind", "fields"), [("Event", {"set": False}), ("Semaphore", {"counter": True, "value": 3, "initial": 0})]
)
def test_why_advises_no_deletion_of_signals_in_use(command, fake_group, kind, fields) -> None:
    fake_group.objects = [entry("signals", kind, lifetime="named", attached=1, **fields)]
    assert "delete" not in command("why", "signals").out


def test_why_says_how_to_free_a_claim(command, fake_group) -> None:
    fake_group.objects = [entry("export", "Claim", lifetime="named", taken_by="job.py", taken_until=2**33)]
    assert f"`dthreading delete --force export --namespace shop {SERVERS}` frees it" in command("why", "export").out


@pytest.mark.parametrize(
    "queue",
    [
        entry("jobs", "Queue", size=0, unfinished=0, max_deliveries=1, failed=2),
        entry("jobs.failed", "Queue", size=2, unfinished=2),  # the group has forgotten the empty queue
    ],
)
def test_why_advises_retry_and_no_deletion_for_failed_items(command, fake_group, queue) -> None:
    fake_group.objects = [queue]
    said = command("why", "jobs").out
    assert f"`dthreading retry {queue['name']} --namespace shop {SERVERS}` puts them back" in said
    assert "delete" not in said


@pytest.mark.parametrize("command", ["why", "locks", "delete"])
def test_name_that_is_not_utf_8_is_refused_in_plain_words(group: Cluster, command: str) -> None:
    done = run(["-m", "dthreading.commands", command, "caf\udce9"], group.client_environment(PYTHONUTF8="1"))
    assert (done.returncode, done.stderr) == (2, "dthreading: 'caf\\udce9' is not valid UTF-8, as every name must be\n")
