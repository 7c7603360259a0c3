# SPDX-License-Identifier: Apache-2.0
"""`serve` in real processes: time limits, crashes, signals, outages and logs."""

import os
import signal

import pytest

from tests.cluster import Cluster
from tests.system.programs import state_of, until

FUNCTIONS = """
import asyncio, logging, re, subprocess
from dthreading.jobs import serve
from dthreading.queue import current_job

jobs = queue.Queue(name="jobs", max_deliveries=int(os.environ.get("DELIVERIES", 1)), keep_results=600)

def wait_for_file(name):
    while not os.path.exists(name):
        time.sleep(0.01)

def in_regex():
    re.match("(a+)+$", "a" * 60 + "b")

def with_subprocesses():
    children = [subprocess.Popen(["sleep", "600"], start_new_session=new) for new in (False, True)]
    say(os.getpid(), *(child.pid for child in children))
    children[0].wait()

async def in_await():
    await asyncio.Event().wait()

async def blocking_the_loop():
    time.sleep(600)

def crash():
    os._exit(7)

def until_told():
    say(os.getpid())
    wait_for_file("go")
    return current_job().attempt

def log_and_raise():
    logging.getLogger("shop").info("paid %s", 5, extra={"unpicklable": sys.stdout})
    logging.getLogger("shop").debug("hidden")
    raise ValueError("no such account")

def work(name):
    return globals()[name]()

def pid():
    return os.getpid()
"""

SERVICE = f"""{FUNCTIONS}
if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(name)s says %(message)s")
    serve(jobs, work, workers=int(sys.argv[2]), time_limit=eval(sys.argv[1]))
    say("returned")
"""

NO_OVERRUN_S = 600
in_both_ways = pytest.mark.parametrize("time_limit", [None, NO_OVERRUN_S], ids=["threads", "processes"])


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1) as one:
        yield one


@pytest.fixture
def serve(start, tmp_path):
    (tmp_path / "tmp").mkdir()

    def serve(time_limit, workers=1, **environment):
        return start(SERVICE, repr(time_limit), str(workers), script="service", TMPDIR=tmp_path / "tmp", **environment)

    return serve


@pytest.fixture
def ask(start):
    """Evaluates an expression in one client process, where `jobs` is the queue. Returns the value or error as text."""
    client = start("""
        jobs = queue.Queue(name="jobs", keep_results=600)
        put = lambda *names: [jobs.put(name, id=name) for name in names]
        while True:
            try:
                say(eval(told()))
            except threading.DThreadingError as error:
                say(f"{type(error).__name__}: {error}")
    """)

    def ask(expression):
        client.tell(expression)
        return client.hears()

    return ask


def until_dead(*pids):
    until(lambda: all(state_of(int(pid)) in {"", "Z"} for pid in pids))


def line_in(start, function):
    """The place of the last line of that function of the service."""
    lines = (start.folder / "service.py").read_text().splitlines()
    first = next(number for number, line in enumerate(lines) if f"def {function}(" in line)
    return f"service.py:{lines.index('', first)} in {function}"


@pytest.mark.parametrize("function", ["in_regex", "in_await", "blocking_the_loop"])
def test_overrun_is_killed_and_its_error_names_the_programs_line(serve, ask, start, function):
    ask(f"put({function!r}, 'pid')")
    service = serve(1)
    error = ask(f"jobs.result({function!r})")
    assert error.endswith(f"TimeLimitExceeded: killed after 1 s at {line_in(start, function)}")
    assert int(ask("jobs.result('pid')")) != service.pid
    assert f"job {function!r}" in service.complaints()
    assert " in _call_function" in service.complaints()


def test_crash_uses_up_one_delivery_each_time(serve, ask):
    ask("put('crash', 'pid')")
    service = serve(NO_OVERRUN_S, DELIVERIES=2)
    assert ask("jobs.result('crash')").startswith("JobFailed")
    assert ask("jobs.status('crash').attempt") == "2"
    assert ask("jobs.result('pid')").isdigit()
    until(lambda: service.complaints().count("WorkerDied: the worker's process has ended with exit code 7") == 2)


def test_process_of_a_stopped_job_is_killed_with_its_subprocesses_and_replaced(serve, ask):
    ask("put('with_subprocesses', 'pid')")
    pids = serve(NO_OVERRUN_S).hears().split()
    ask("jobs.fail('with_subprocesses', 'by hand')")
    until_dead(*pids)
    assert ask("jobs.result('pid')") not in pids
    assert ask("jobs.status('with_subprocesses').error") == "by hand"


def test_process_whose_session_the_group_has_ended_is_killed(serve, ask, start):
    ask("put('until_told')")
    service = serve(NO_OVERRUN_S, DELIVERIES=2, DTHREADING_LEASE=2)
    child = int(service.hears())
    os.kill(child, signal.SIGSTOP)  # it cannot report the loss itself
    until_dead(child)
    (start.folder / "go").touch()
    assert ask("jobs.result('until_told')") == "2"


@pytest.mark.deep
def test_process_that_loses_its_session_in_an_outage_is_killed_and_replaced_afterwards(serve, ask, start, cluster):
    ask("put('until_told')")
    service = serve(NO_OVERRUN_S, DELIVERIES=2, DTHREADING_LEASE=2)
    child = service.hears()
    cluster.leader().kill()
    until_dead(child)
    cluster.mend()
    (start.folder / "go").touch()
    assert ask("jobs.result('until_told')") in {"1", "2"}  # the group may not have stored the first arrival


@in_both_ways
def test_sigterm_to_all_processes_finishes_the_running_job_and_starts_no_other(serve, ask, start, group, time_limit):
    ask("put('until_told')")
    service = serve(time_limit, workers=2)
    child = int(service.hears())
    group.until_waiting("jobs", 1)
    for pid in {service.pid, child}:
        os.kill(pid, signal.SIGTERM)
    group.until_waiting("jobs", 0)
    ask("put('pid')")
    (start.folder / "go").touch()
    service.ends(says=("returned",), complains=None)
    assert ask("jobs.result('until_told'), jobs.status('pid').attempt") == "(1, 0)"


@in_both_ways
def test_sigterm_during_an_outage_ends_an_idle_service(serve, group, cluster, time_limit):
    service = serve(time_limit)
    group.until_waiting("jobs", 1)
    cluster.leader().kill()
    service.signal(signal.SIGTERM)
    service.ends(says=("returned",), complains=None)


@in_both_ways
def test_ctrl_c_does_not_wait_for_the_job(serve, ask, time_limit):
    ask("put('until_told')")
    service = serve(time_limit)
    child = service.hears()
    service.signal(signal.SIGINT)
    service.ends(-signal.SIGINT, complains="KeyboardInterrupt")
    until_dead(child)


IN_A_THREAD = f"""{FUNCTIONS}
from threading import Thread

async def for_ever():
    say(os.getpid())
    await asyncio.Event().wait()

def run():
    serve(jobs, work, workers=2, time_limit=eval(sys.argv[1]))
    say("returned")

if __name__ == "__main__":
    Thread(target=run, daemon=sys.argv[2] == "daemon").start()
    told()
"""


@in_both_ways
@pytest.mark.parametrize("function", ["until_told", "for_ever"])
def test_service_in_a_daemon_thread_ends_with_the_program(start, ask, time_limit, function):
    ask(f"put({function!r})")
    service = start(IN_A_THREAD, repr(time_limit), "daemon", script="service")
    child = service.hears()
    service.tell("exit")
    service.ends()
    until_dead(child)


def test_service_in_another_thread_replaces_its_workers_after_the_script_has_ended(start, ask):
    service = start(IN_A_THREAD, repr(NO_OVERRUN_S), "no daemon", script="service")
    service.tell("exit")
    ask("put('crash'), jobs.put('crash'), put('pid'), jobs.shutdown()")
    service.ends(says=("returned",), complains="WorkerDied")
    assert ask("jobs.result('pid')").isdigit()


def test_killed_parent_leaves_no_child_and_no_file(serve, ask, start):
    ask("put('until_told')")
    service = serve(NO_OVERRUN_S)
    child = service.hears()
    service.kill()
    until_dead(child)
    assert not list((start.folder / "tmp").iterdir())


def test_children_log_through_the_parents_handlers_and_end_with_the_drained_queue(serve, ask):
    ask("put('log_and_raise'), jobs.shutdown()")
    service = serve(NO_OVERRUN_S, workers=2)
    service.ends(says=("returned",), complains="shop says paid 5\n")
    logged = service.complaints()
    assert "dthreading.jobs says attempt 1 of job 'log_and_raise' of 'jobs' has failed\nTraceback" in logged
    assert logged.count("ValueError: no such account") == 1
    assert "hidden" not in logged


@pytest.mark.parametrize(
    ("program", "words"),
    [
        ("serve(jobs, print, time_limit=9)", "ChildProcessError"),
        ("if __name__ == '__main__': serve(jobs, lambda _: 1, time_limit=9)", "at the top level of a module"),
    ],
    ids=["no guard", "lambda"],
)
def test_script_that_cannot_be_spawned_gets_an_error_and_takes_no_job(start, ask, program, words):
    ask("put('pid')")
    opening = "from dthreading.jobs import serve\njobs = queue.Queue(name='jobs')\n"
    start(opening + program, script="wrong").ends(1, complains=words)
    assert ask("jobs.status('pid').attempt") == "0"
