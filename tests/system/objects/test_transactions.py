# SPDX-License-Identifier: Apache-2.0
"""Transactions in real processes, on each kind of group, and in the programs of the manual."""

import os
import signal
from contextlib import ExitStack

import pytest

from tests.cluster import ROOT, Cluster
from tests.command_runner import run
from tests.replicas.postgres import postgres
from tests.system.primitives.test_kept_locks import KEEPING, QUIET
from tests.system.programs import Group, Programs, processes_with, temporary_home, unconfigured_environment

pytestmark = pytest.mark.deep

OBJECTS = """
    jobs, results, totals = queue.Queue(name="jobs"), queue.Queue(name="results"), threading.Dict(name="totals")
"""

OWNER = """
    jobs.put_many(range(40))
    say(totals.get("jobs"))
    jobs.join()
    say(totals.get("jobs"), sorted(results.get_many(99)) == list(range(40)))
"""

WORKER = """
    def reach(place):
        if sys.argv[1:] == [place, str(job)]:
            say(place)
            told()

    while True:
        with jobs.task() as job:
            with threading.Transaction(finish=jobs) as t:
                t.increment(totals, "jobs")
                t.put(results, job)
                reach("before")
            reach("after")
"""


@pytest.fixture(params=["embedded", "replicas", "postgres"])
def any_group(request):
    """The environment of a client, and a function that kills the leading replica."""
    with ExitStack() as stack:
        if request.param == "embedded":
            home = stack.enter_context(temporary_home())

            def kill():
                (pid,) = processes_with("--embedded", str(home))
                os.kill(pid, signal.SIGKILL)

            yield unconfigured_environment(home), kill
            return
        if request.param == "replicas":
            cluster = request.getfixturevalue("group").cluster
        elif postgres.programs() is None:
            pytest.skip("PostgreSQL is not installed")
        else:
            database = stack.enter_context(postgres.Postgres())
            cluster = stack.enter_context(postgres.Servers(database.url, options=("--election-ms", "3000")))
        yield cluster.client_environment(), lambda: cluster.kill(cluster.leader())


def test_each_job_counts_once_after_kills_of_workers_and_leader(any_group, tmp_path):
    environment, kill_leader = any_group
    with Programs({**environment, "DTHREADING_NAMESPACE": "kills", "DTHREADING_LEASE": "30"}, tmp_path) as start:
        owner = start(OBJECTS + OWNER, script="owner")
        owner.hears("None")
        for place, job in ("before", "10"), ("after", "20"):
            worker = start(OBJECTS + WORKER, place, job)
            worker.hears(place)
            worker.kill()
        worker = start(OBJECTS + WORKER, "before", "30")
        worker.hears("before")
        kill_leader()
        worker.tell()
        owner.hears("40 True")


def test_timeout_in_outage_does_not_blame_queue(start, tmp_path):
    program = """
    import asyncio

    def in_thread(t):
        with t:
            t.put(jobs, 1)

    async def in_task(t):
        async with t:
            t.put(jobs, 1)

    for commit in in_thread, lambda t: asyncio.run(in_task(t)):
        t = threading.Transaction(timeout=0.01)
        try:
            commit(t)
        except (queue.Full, asyncio.QueueFull) as error:
            say("unreachable" in str(error), t.committed)
    """
    start.environment.update(DTHREADING_SERVERS=f"unix:{tmp_path}/none", DTHREADING_PATIENCE="0.1")
    start(OBJECTS + program).ends(says=("True False", "True False"), complains=None)


@pytest.mark.parametrize("kind", ["Lock", "RLock", "Semaphore"])
def test_kept_lock_is_checked_and_may_pass_to_group_during_transaction(start, kind):
    program = f"""
    never_idle()
    lock = threading.{kind}(name="kept")
    hold_kept(lock)
    try:
        with threading.Transaction() as t:
            t.set(totals, "wrong", 1)
            lock.release()
    except RuntimeError:
        say("refused")
    hold_kept(lock)
    with threading.Transaction() as t:
        kept = local_of(lock)
        t.set(totals, "right", 1)
        kept.close()
    lock.release()
    say(*totals)
    """
    del start.environment["DTHREADING_KEEP_LOCKS"]
    start(KEEPING + OBJECTS + program).ends(says=("refused", "right"), complains=None)


def test_kept_lock_must_be_held_without_a_gap(start):
    program = """
    never_idle()
    for kind, *arguments in ["Lock"], ["RLock"], ["Semaphore", 2]:
        for closes in False, True:
            lock = getattr(threading, kind)(*arguments, name=f"{kind} {closes}")
            hold_kept(lock)
            kept = local_of(lock)
            try:
                with threading.Transaction() as t:
                    t.set(totals, f"wrong {lock.name}", 1)
                    lock.release()
                    lock.acquire()
                    if closes:
                        kept.close()
            except RuntimeError:
                totals.increment("refused")
            lock.release()
        if kind != "Lock":
            hold_kept(lock)
            with threading.Transaction() as t, lock:
                t.increment(totals, "nested")
            lock.release()
    say(totals.copy())
    """
    del start.environment["DTHREADING_KEEP_LOCKS"]
    start(KEEPING + OBJECTS + program).ends(says=("{'refused': 6, 'nested': 2}",), complains=None)


def test_forked_child_neither_adds_steps_nor_commits(start):
    program = """
    with threading.Transaction() as t:
        t.increment(totals, "jobs")
        if (child := os.fork()) == 0:
            try:
                t.increment(totals, "jobs")
            except RuntimeError as error:
                say(error)
    if child == 0:
        os._exit(0)
    os.waitpid(child, 0)
    say(totals["jobs"])
    """
    said = "this transaction belongs to the parent process", "1"
    start(OBJECTS + program, options=QUIET).ends(says=said, complains=None)


def test_object_outside_grant_refuses_whole_transaction(start, group, tmp_path):
    words = ["grant", "--namespace", group.namespace, "--secret-file", str(group.cluster.secret_file)]
    grant = tmp_path / "grant"
    grant.touch(0o600)
    grant.write_text(run(["-m", "dthreading.commands", *words], {}).stdout)
    pickling = "import pickle; say(pickle.dumps(threading.Dict(name='foreign')).hex())"
    pickled = start(pickling, DTHREADING_NAMESPACE="another").hears()
    program = """
    import pickle
    try:
        with threading.Transaction() as t:
            t.set(totals, "key", 1)
            t.set(pickle.loads(bytes.fromhex(sys.argv[1])), "key", 1)
    except threading.NotAllowed:
        say("refused", len(totals))
    """
    start(OBJECTS + program, pickled, DTHREADING_SECRET_FILE=str(grant)).ends(says=("refused 0",), complains=None)


def test_counting_example_is_exact_after_kill(start, group):
    script = ROOT / "examples" / "count_once.py"
    victim, survivor = start.run([str(script)]), start.run([str(script)])

    def is_half_done():
        return any(0 < row["unfinished"] <= 50 for row in group.rows("jobs"))

    group.until(lambda: is_half_done() or victim.process.poll() is not None)
    victim.kill()
    survivor.ends(says=("100 jobs done",), complains=None)


def test_objects_over_quota_are_refused_only_until_there_is_room(tmp_path):
    program = """
    def transact():
        try:
            with threading.Transaction() as t:
                t.put(jobs, 1), t.put(results, 1), t.increment(totals, "jobs")
        except threading.LimitExceeded:
            pass
        say(t.committed)

    for name in "abc":
        queue.Queue(name=name).put("filler")
    transact()
    for name in "abc":
        threading.delete(name)
    transact()
    """
    cluster = Cluster(1, memory=True)
    cluster.nodes[0].program = "tests.system.primitives.few_objects_server"
    with cluster, Programs(Group(cluster, "narrow").environment(), tmp_path) as start:
        start(OBJECTS + program).ends(says=("False", "True"))
