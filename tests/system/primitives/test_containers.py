# SPDX-License-Identifier: Apache-2.0
"""Dict, List, Value and Manager among real processes: leaders that die, backups, and an operator."""

from pathlib import Path

import pytest

from tests.cluster import Cluster
from tests.command_runner import run
from tests.system.processes.test_fork import QUIET
from tests.system.programs import Group, Programs, temporary_home, unconfigured_environment

INCREMENTER = """
    from threading import Thread
    counts, results = threading.Dict(name="counts"), []
    stop = Thread(target=told)
    stop.start()
    while stop.is_alive() or not results:
        results.append(counts.change("hits", lambda hits: hits + 1, 0))
        if len(results) == 1:
            say("running")
    say(*results)
"""


@pytest.mark.deep
def test_changes_of_eight_processes_happen_once_while_leaders_are_killed(group: Group, start: Programs) -> None:
    incrementers = [start(INCREMENTER, DTHREADING_LEASE=600) for _ in range(8)]
    watcher = start(
        """
        counts = threading.Dict(name="counts")
        while told() == "go":
            hits = counts["hits"]
            counts.wait_for("hits", lambda later: later > hits + 20)
            say("grown")
        say(counts["hits"])
        """,
        script="watcher",
        DTHREADING_LEASE=600,
    )
    for incrementer in incrementers:
        incrementer.hears("running")
    for _ in range(4):
        leader = group.cluster.leader()
        group.cluster.kill(leader)
        watcher.tell()
        watcher.hears("grown")
        group.cluster.start(leader)
    for incrementer in incrementers:
        incrementer.tell()
    results = sorted(int(word) for incrementer in incrementers for word in incrementer.hears().split())
    assert results == list(range(1, len(results) + 1))
    watcher.tell("stop")
    watcher.ends(says=(str(len(results)),))


@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_manager_objects_reach_pool_on_embedded_group(tmp_path: Path, method: str) -> None:
    program = """
        import multiprocessing

        def work(number, jobs, done, total, settings):
            jobs["all"]["log"].append(number)
            done.append(number * settings.factor)
            with total.get_lock():
                total.value += number

        if __name__ == "__main__":
            with threading.Manager() as manager, multiprocessing.get_context(sys.argv[1]).Pool(2) as pool:
                jobs, done, total = manager.dict(all={"log": []}), manager.list(), manager.Value("i", 0)
                settings = manager.Namespace(name="data", factor=2)
                pool.starmap(work, [(number, jobs, done, total, settings) for number in range(4)])
            say(sorted(jobs["all"]["log"]), sorted(done), total.value, settings.name)
    """
    with temporary_home() as home, Programs(unconfigured_environment(home), tmp_path) as start:
        start(program, method, options=QUIET).ends(says=("[0, 1, 2, 3] [0, 2, 4, 6] 6 data",))


def test_initial_content_may_be_longer_than_a_name(start: Programs) -> None:
    start('say(len(threading.List(range(2000), name="numbers")))').ends(says=("2000",))


def test_operator_sees_entries_and_waiters(group: Group, start: Programs) -> None:
    start('threading.Dict(a=1, b=2, name="jobs").wait_for("c")')
    group.until_waiting("jobs", 1)
    shown = run(["-m", "dthreading.commands", "locks", "jobs"], group.environment()).stdout
    assert "2 entries" in shown
    assert " in Dict.wait_for" in shown


def test_backup_restores_containers_with_large_values_and_times_to_live(tmp_path: Path) -> None:
    names = (
        'jobs, log = threading.Dict(name="jobs"), threading.List([0], name="log"); large = b"0123456789" * 900_000; '
        'seen, cache = threading.Set(name="seen"), threading.Dict(name="cache"); '
    )
    with Cluster(1) as cluster, Programs(cluster.client_environment(DTHREADING_NAMESPACE="n"), tmp_path) as start:
        start(names + "jobs.update(b=large, a=1); log[:] = [2, 1]").ends()
        start(names + "seen.add(7); cache.set('long', 1, ttl=1e6); cache.set('short', 1, ttl=2)").ends()
        backup = run(["-m", "dthreading.commands", "backup", str(tmp_path / "backup")], cluster.client_environment())
        assert backup.returncode == 0, backup.stderr
        cluster.stop()
        (node,) = cluster.nodes
        node.data = tmp_path / "restored"
        options = ["--restore", str(tmp_path / "backup"), "--data-dir", str(node.data), "--listen", node.address]
        restored = run(["-m", "replicas.cli", *options], {})
        assert restored.returncode == 0, restored.stderr
        cluster.start()
        start(names + 'say(*jobs, jobs["b"] == large, log)').ends(says=("b a True [2, 1]",))
        expire = "import time\nwhile 'short' in cache: time.sleep(0.05)\nsay(seen, *cache)"
        start(names + expire).ends(says=("{7} long",))


def test_job_of_a_pool_writes_its_inserted_objects_before_its_result(start: Programs) -> None:
    program = """
        import multiprocessing
        from concurrent.futures import ProcessPoolExecutor

        def work(jobs, line):
            logs = [[] for _ in jobs]
            for number, log in enumerate(logs):
                jobs[number]["log"] = log
            for log in logs:
                log.append(line)

        jobs, context = threading.Dict({n: {} for n in range(40)}), multiprocessing.get_context("fork")
        with context.Pool(1) as pool:
            pool.apply(work, (jobs, "pool"))
        say({str(job) for job in jobs.values()})
        with ProcessPoolExecutor(1, context) as executor:
            executor.submit(work, jobs, "executor").result()
            say({str(job) for job in jobs.values()})
        jobs.clear()  # or the process would warn that they end with it
    """
    start(program, options=QUIET).ends(says=("""{"{'log': ['pool']}"}""", """{"{'log': ['executor']}"}"""))


@pytest.mark.deep  # needs the `dev` extra
def test_django_cache_begins_anew_after_it_was_deleted(group: Group, start: Programs) -> None:
    pytest.importorskip("django")
    site = start(
        """
        from dthreading.django import Cache
        cache = Cache("pages", {})
        cache.set("old", 1)
        say("cached")
        told()
        say(cache.add("new", 2), cache.get_many(["old", "new"]))
        """
    )
    site.hears("cached")
    assert run(["-m", "dthreading.commands", "delete", "--force", "pages"], group.environment()).returncode == 0
    site.tell()
    site.ends(says=("True {'new': 2}",))
