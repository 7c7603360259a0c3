# SPDX-License-Identifier: Apache-2.0
"""Submitters and `dthreading worker` commands as real processes, which are signalled, killed and paused."""

import os
import shlex
import signal
import socket
import textwrap
from pathlib import Path

import pytest

from tests.cluster import ROOT, Cluster
from tests.system.programs import Group, Program, Programs, state_of, temporary_home, unconfigured_environment, until

QUEUE = "futures.pool"
INVITATIONS = "futures-help.pool"
IMPORTS = "from dthreading.futures import Executor\nfrom tests.dthreading.futures.functions import hang, held, who\n"
ONE_CALL = """
with Executor(0, name="pool") as pool:
    say(pool.submit(held, "a").result())
"""
LONG_LEASE_S = 300


def submitter(start: Programs, lines: str, lease: int = LONG_LEASE_S) -> Program:
    return start(IMPORTS + textwrap.dedent(lines), PYTHONPATH=ROOT, DTHREADING_LEASE=lease)


def worker(start: Programs, *options: str, lease: int = LONG_LEASE_S) -> Program:
    return start.run(["-m", "dthreading", "worker", "pool", *options], PYTHONPATH=ROOT, DTHREADING_LEASE=lease)


def until_queued(group: Group, count: int, name: str = QUEUE) -> None:
    group.until(lambda: group.row(name).get("size", 0) == count)


def hung_processes(start: Programs) -> list[int]:
    path = start.folder / "pids"
    until(lambda: path.exists() and path.read_text())
    return [int(pid) for pid in path.read_text().split()]


def until_ended(pids: list[int]) -> None:
    until(lambda: all(state_of(pid) in {"", "Z"} for pid in pids))


@pytest.mark.parametrize("harm", [Program.kill, Program.stop])
def test_call_of_lost_worker_runs_again(start: Programs, harm) -> None:
    program, first = submitter(start, ONE_CALL), worker(start, lease=4)
    first.hears("started a")
    harm(first)
    worker(start).hears("started a")
    (start.folder / "a").touch()
    program.ends(says=("a",), complains=None)


def test_worker_finishes_its_call_after_sigterm(start: Programs, group: Group) -> None:
    program, serving = submitter(start, ONE_CALL), worker(start, "--processes", "2")
    serving.hears("started a")
    group.until_waiting(QUEUE, 1)
    serving.signal(signal.SIGTERM)
    group.until_waiting(QUEUE, 0)
    (start.folder / "a").touch()
    serving.ends(complains="finishing")
    program.ends(says=("a",), complains=None)


@pytest.mark.parametrize(("number", "status"), [(signal.SIGINT, 130), (signal.SIGKILL, -signal.SIGKILL)])
def test_hung_call_ends_with_its_worker(start: Programs, number: int, status: int) -> None:
    submitter(start, "Executor(0, name='pool').submit(hang, 'pids').result()")
    serving = worker(start)
    pids = hung_processes(start)
    serving.signal(signal.SIGINT)
    until(lambda: "finishing" in serving.complaints())
    serving.signal(number)
    serving.ends(status, complains=None)
    until_ended(pids)


def test_idle_worker_stays_in_one_call(start: Programs, group: Group) -> None:
    worker(start)
    group.until_waiting(QUEUE, 1)
    group.until(lambda: group.row(QUEUE)["waiters"][0]["for_s"] >= 3)


def test_worker_and_futures_outlast_outage(start: Programs, group: Group) -> None:
    program, serving = submitter(start, ONE_CALL, lease=4), worker(start, lease=4)
    serving.hears("started a")
    leaving = worker(start, lease=4)
    group.until_waiting(QUEUE, 1)
    group.cluster.kill(*group.cluster.nodes)
    (start.folder / "a").touch()
    until(lambda: "could not process a batch" in serving.complaints())
    leaving.signal(signal.SIGTERM)
    leaving.ends(complains=None)
    group.cluster.mend()
    program.ends(says=("a",), complains=None)
    serving.signal(signal.SIGTERM)
    serving.ends(complains=None)  # without a second "started a": it has kept the result


@pytest.mark.parametrize("remove", [f"queue.Queue(name={QUEUE!r}).clear()", f"threading.delete({QUEUE!r})"])
def test_removed_batch_is_sent_again_and_foreign_item_is_dropped(start: Programs, group: Group, remove: str) -> None:
    (start.folder / "a").touch()
    program = submitter(start, ONE_CALL)
    until_queued(group, 1)
    start(remove).ends()
    until_queued(group, 1)
    serving = worker(start)
    program.ends(says=("a",), complains=None)
    start(f"jobs = queue.Queue(name={QUEUE!r}); jobs.put(1); jobs.join()").ends()
    assert "no Executor has put" in serving.complaints()


def test_batches_of_dead_submitter_are_listed_and_then_dropped(start: Programs, group: Group) -> None:
    program, first = submitter(start, "list(Executor(0, name='pool').map(held, 'xyz'))"), worker(start)
    first.hears("started x")
    until_queued(group, 1)
    program.kill()
    first.kill()
    until_queued(group, 1, f"{QUEUE}.failed")
    group.until(lambda: {row["name"] for row in group.rows()} == {QUEUE, f"{QUEUE}.failed"})
    submitter(start, ONE_CALL)
    worker(start).hears("started a")
    until_queued(group, 0, f"{QUEUE}.failed")


def test_submitter_without_workers_warns_once_and_can_cancel(start: Programs) -> None:
    lines = """
    from dthreading.futures import _executor as _submitter
    _submitter.WARN_S = 0
    pool = Executor(0, name="my pool")
    futures = [pool.submit(int) for _ in range(3)]
    told()
    pool.shutdown(cancel_futures=True)
    say([future.done() for future in futures])
    """
    program = submitter(start, lines)
    until(program.complaints)
    program.tell()
    program.ends(says=("[True, True, True]",), complains=None)
    assert program.complaints().count("`dthreading worker 'my pool' --namespace ") == 1


def test_function_of_script_needs_import_and_shares_its_objects_in_embedded_group() -> None:
    lines = """
    seen = threading.List()
    def note():
        seen.append(os.path.basename(os.getcwd()))
    if __name__ == "__main__":
        seen.append("submitter")
        os.mkdir("inner")
        os.chdir("inner")
        with Executor(0, name="pool") as pool:
            say(repr(pool.submit(note).exception()))
            told()
            pool.submit(note).result()
        say(*dict.fromkeys(seen))  # a call may be repeated if its worker is slow to report
    """
    with temporary_home() as home, Programs(unconfigured_environment(home), home) as start:
        program, first = submitter(start, lines), worker(start)
        error = program.hears()
        assert all(text in error for text in ("ImportError", "program.py", "--import program"))
        first.kill()
        worker(start, "--import", "program")
        program.tell()
        program.ends(says=("submitter inner",), complains=None)


@pytest.mark.parametrize(
    ("options", "status", "text"),
    [
        (["--processes", "0"], 2, "at least 1"),
        (["--import", "jobs.py"], 2, "such as 'jobs'"),
        (["--import", "absent"], 1, "No module named 'absent'"),
    ],
)
def test_worker_refuses_bad_options(start: Programs, options: list[str], status: int, text: str) -> None:
    refusing = worker(start, *options)
    refusing.ends(status, complains=text)
    assert "Traceback" not in refusing.complaints()


@pytest.mark.parametrize(("name", "wait"), [(None, "pass"), ("pool", "time.sleep(600)")])
def test_ctrl_c_ends_every_future_and_process(start: Programs, name: str | None, wait: str) -> None:
    lines = f"""
    if __name__ == "__main__":
        try:
            with Executor(1, name={name!r}) as pool:
                futures = [pool.submit(hang, "pids") for _ in range(5)]
                say("submitted")
                {wait}
        except KeyboardInterrupt:
            say(*{{type(future.exception(0)).__name__ for future in futures}})
    """
    program = submitter(start, lines)
    program.hears("submitted")
    pids = hung_processes(start)
    program.signal(signal.SIGINT)
    program.ends(says=("BrokenExecutor",))
    until_ended(pids)


@pytest.mark.parametrize(("name", "method"), [(None, "spawn"), (None, "forkserver"), ("pool", "fork")])
def test_exit_waits_for_calls_of_global_executor(start: Programs, name: str | None, method: str) -> None:
    lines = f"""
    import multiprocessing
    context = multiprocessing.get_context({method!r})
    pool = Executor(1, context, name={name!r})
    def use(who):
        pool.submit(say, who)
    if __name__ == "__main__":
        child = context.Process(target=use, args=["child"])
        child.start()
        child.join()
        use("parent")
    """
    submitter(start, lines).ends(says=("child", "parent"), complains=None)


def test_process_started_during_exit_has_functions_of_script(start: Programs) -> None:
    lines = """
    import atexit
    def last():
        say("last")
    if __name__ == "__main__":
        pool = Executor(1, max_tasks_per_child=1)
        pool.submit(held, "exiting")
        pool.submit(last)
        atexit.register(os.mkdir, "exiting")
    """
    submitter(start, lines).ends(says=("started exiting", "last"), complains=None)


def test_dead_process_is_replaced_when_sigchld_is_ignored(start: Programs) -> None:
    lines = """
    import signal
    if __name__ == "__main__":
        signal.signal(signal.SIGCHLD, signal.SIG_IGN)
        with Executor(1) as pool:
            say(type(pool.submit(os._exit, 1).exception()).__name__, pool.submit(abs, -1).result())
    """
    submitter(start, lines).ends(says=("WorkerDied 1",), complains=None)


def test_executor_without_name_starts_no_group_and_refuses_forked_child() -> None:
    lines = """
    if __name__ == "__main__":
        with Executor(1) as pool:
            if (child := os.fork()) == 0:
                try:
                    pool.submit(int)
                except RuntimeError as error:
                    say("after the fork" in str(error))
                os._exit(0)
            os.waitpid(child, 0)
            say(pool.submit(abs, -1).result())
    """
    with temporary_home() as home, Programs(unconfigured_environment(home), home) as start:
        submitter(start, lines).ends(says=("True", "1"), complains=None)
        assert not (home / ".local").exists()


@pytest.mark.parametrize(("ending", "error"), [("return", "None"), ("raise ValueError", "ValueError()")])
def test_changes_of_a_plain_list_are_written_before_the_outcome(start: Programs, ending: str, error: str) -> None:
    lines = f"""
    import dthreading

    def work():
        job = dthreading.Dict(name="jobs")["job"]
        log = job["log"] = []
        log.append("finished")
        {ending}

    if __name__ == "__main__":
        jobs = dthreading.Dict(name="jobs")
        jobs["job"] = {{}}
        with Executor(1) as pool:
            say(repr(pool.submit(work).exception()))
            say(jobs["job"]["log"])
    """
    submitter(start, lines).ends(says=(error, "['finished']"), complains=None)


def test_submitter_works_under_gevent(start: Programs) -> None:
    lines = "from gevent import monkey; monkey.patch_all()\n" + IMPORTS + ONE_CALL.replace("say", "print")
    (start.folder / "a").touch()
    worker(start)
    start.run(["-c", lines], PYTHONPATH=ROOT).ends(says=("a",), complains=None)


def test_call_or_result_over_quota_fails_alone(tmp_path: Path) -> None:
    lines = """
    if __name__ == "__main__":
        with Executor(1, name="pool") as pool:
            before = pool.map(abs, range(50))
            # One at a time: while a large item is being put, the quota refuses other batches too.
            errors = [pool.submit(bytes, 9_000_000).exception(), pool.submit(len, bytes(9_000_000)).exception()]
            say(sum(pool.map(abs, range(50))), sum(before), *[type(error).__name__ for error in errors])
    """
    with (
        Cluster(1, memory=True, options=("--queued-mb-max", "4")) as cluster,
        Programs(cluster.client_environment(), tmp_path) as start,
    ):
        submitter(start, lines).ends(says=("1225 1225 LimitExceeded LimitExceeded",), complains=None)


def test_lost_batch_fails_when_quota_refuses_its_report(tmp_path: Path) -> None:
    lines = """
    with Executor(0, name="pool") as pool:
        future = pool.submit(held, "a")
        told()
        filler = queue.Queue(name="filler")
        try:
            while True:
                filler.put(bytes(100_000))
        except threading.LimitExceeded:
            say("full")
        say(type(future.exception()).__name__)
    """
    with (
        Cluster(1, memory=True, options=("--queued-mb-max", "4")) as cluster,
        Programs(cluster.client_environment(), tmp_path) as start,
    ):
        program, serving = submitter(start, lines), worker(start)
        serving.hears("started a")
        program.tell()
        program.hears("full")
        serving.kill()
        program.ends(says=("LimitExceeded",), complains=None)


@pytest.mark.deep
def test_command_in_warning_serves_function_of_script(start: Programs) -> None:
    lines = """
    from dthreading.futures import _executor as _submitter
    _submitter.WARN_S = 0
    def answer():
        return 42
    if __name__ == "__main__":
        with Executor(0, name="pool") as pool:
            say(pool.submit(answer).result())
    """
    program = submitter(start, lines)
    until(lambda: "folder" in program.complaints())
    start.run(["-m", *shlex.split(program.complaints().split("`")[1])], PYTHONPATH=ROOT)
    program.ends(says=("42",), complains="--import program")


@pytest.mark.deep
def test_worker_with_older_source_causes_one_warning(start: Programs) -> None:
    lines = """
    import importlib, prices
    with Executor(0, name="pool") as pool:
        for _ in range(2):
            say(sum(pool.map(prices.price, range(50))))
            told()
            importlib.reload(prices)
    """
    source, workers_folder = start.folder / "prices.py", start.folder / "elsewhere"
    workers_folder.mkdir()
    for copy in source, workers_folder / "prices.py":
        copy.write_text("def price(n): return 1")
    with Programs(start.environment, workers_folder) as start_elsewhere:
        worker(start_elsewhere)
        program = submitter(start, lines)
        program.hears("50")
        assert "another version" not in program.complaints()
        source.write_text("def price(n): return 20")
        program.tell("go\ngo")
        program.ends(says=("50",), complains=None)
    assert program.complaints().count(f"on {socket.gethostname()} has another version of the module 'prices'") == 1


TAXES = """
import importlib, itertools, os, pathlib, rates
temporary = pathlib.Path(f"generated_{os.getpid()}.py")  # a module that is gone after its import is no change
temporary.write_text("")
importlib.invalidate_caches()
importlib.import_module(temporary.stem)
temporary.unlink()
calls = itertools.count(1)
def rate(): return f"rate {rates.RATE}, call {next(calls)}"
def import_and_edit():
    import late
    pathlib.Path(late.__file__).write_text("VALUE = 'edited'")
    return late.VALUE
"""


def taxes_submitter(start: Programs) -> Program:
    """Start a submitter that calls each function of `TAXES` whose name it is told, and prints the outcome."""
    (start.folder / "taxes.py").write_text(TAXES)
    (start.folder / "rates.py").write_text("RATE = 2")
    lines = """
    import taxes
    with Executor(0, name="pool") as pool:
        while True:
            future = pool.submit(getattr(taxes, told()))
            say(future.exception() or future.result())
    """
    return submitter(start, lines)


def outcome_of(program: Program, function: str) -> str:
    program.tell(function)
    return program.hears()


def test_worker_replaces_runner_only_if_content_of_imported_file_has_changed(start: Programs) -> None:
    program, serving = taxes_submitter(start), worker(start)
    assert outcome_of(program, "rate") == "rate 2, call 1"
    (start.folder / "rates.py").write_text("RATE = 2")
    (start.folder / "late.py").write_text("VALUE = 'first'")
    assert outcome_of(program, "rate") == "rate 2, call 2"
    assert "replacing" not in serving.complaints()

    (start.folder / "rates.py").write_text("RATE = 30")
    assert outcome_of(program, "rate") == "rate 30, call 1"
    assert serving.complaints().count("rates.py has changed") == 1

    # The file changes during the very call that imports it, and afterwards only gets the same content again.
    assert [outcome_of(program, "import_and_edit") for _ in range(2)] == ["first", "edited"]
    assert [outcome_of(program, "rate") for _ in range(2)] == ["rate 30, call 1", "rate 30, call 2"]


def test_worker_notices_an_edit_that_the_cached_bytecode_hides(start: Programs) -> None:
    """Python trusts its cache if the file has the same size, and a date in the same second."""
    program, rates = taxes_submitter(start), start.folder / "rates.py"
    worker(start)
    assert outcome_of(program, "rate") == "rate 2, call 1"
    former = rates.stat()
    rates.write_text("RATE = 3")
    os.utime(rates, ns=(former.st_atime_ns, former.st_mtime_ns))
    assert outcome_of(program, "rate") == "rate 3, call 1"


def test_worker_notices_an_edit_of_a_module_that_is_named_like_a_standard_one(start: Programs) -> None:
    helper = start.folder / "colorsys.py"
    helper.write_text("RATE = 2")
    program = taxes_submitter(start)
    (start.folder / "rates.py").write_text("from colorsys import RATE")
    worker(start)
    assert outcome_of(program, "rate") == "rate 2, call 1"
    helper.write_text("RATE = 30")
    assert outcome_of(program, "rate") == "rate 30, call 1"


def test_worker_survives_an_edit_that_breaks_its_imports(start: Programs) -> None:
    program, serving = taxes_submitter(start), worker(start, "--import", "taxes")
    assert outcome_of(program, "rate") == "rate 2, call 1"
    (start.folder / "rates.py").write_text("RATE =")
    assert "cannot start since its code has changed" in outcome_of(program, "rate")
    assert "SyntaxError" in serving.complaints()
    (start.folder / "rates.py").write_text("RATE = 30")
    assert outcome_of(program, "rate") == "rate 30, call 1"


def labelled(start: Programs, label: str, own_workers: int = 1) -> Program:
    """Start a submitter that prints the value of each expression that it is told."""
    lines = f"""
    from functools import partial
    def workers():
        return sorted(set(pool.map(partial(who, bytes(9000)), range(30))))
    if __name__ == "__main__":
        with Executor({own_workers}, name="pool") as pool:
            while line := told():
                if (value := eval(line)) is not None:
                    say(value)
    """
    source = IMPORTS + textwrap.dedent(lines)
    return start(source, script=label, WHO=label, PYTHONPATH=ROOT, DTHREADING_LEASE=LONG_LEASE_S)


def expect_workers(program: Program, *labels: str) -> None:
    program.tell("workers()")
    program.hears(str(list(labels)))


def refused_submitter(start: Programs, group: Group) -> tuple[Program, Program]:
    """Return two submitters with own workers. The first has moved to its private queue."""
    other = labelled(start, "other")
    group.until_waiting(QUEUE, 1)
    program = labelled(start, "own")
    expect_workers(program, "own")
    return program, other


@pytest.mark.deep
def test_own_workers_serve_only_their_executor_and_those_without_workers(start: Programs, group: Group) -> None:
    program, other = refused_submitter(start, group)
    expect_workers(other, "other")
    other.tell("")
    other.ends(complains=None)
    program.tell("threading.Thread(target=lambda: all(iter(workers, None)), daemon=True).start()")
    expect_workers(labelled(start, "none", 0), "own")


@pytest.mark.deep
def test_command_helps_refused_executor_despite_lost_invitation_and_lost_worker(start: Programs, group: Group) -> None:
    program, _ = refused_submitter(start, group)
    program.tell("list(pool.map(held, 'ab'))")
    program.hears("started a")
    start(f"queue.Queue(name={INVITATIONS!r}).clear()").ends()
    first = worker(start, lease=4)
    first.hears("started b")
    first.kill()
    worker(start).hears("started b")
    for label in "ab":
        (start.folder / label).touch()
    program.hears("['a', 'b']")


@pytest.mark.deep
def test_refused_executor_leaves_no_invitations(start: Programs, group: Group) -> None:
    program, _ = refused_submitter(start, group)
    group.until(lambda: group.row(INVITATIONS).get("size"))
    program.tell("pool.shutdown()")
    until_queued(group, 0, INVITATIONS)


@pytest.mark.deep
def test_busy_command_does_not_wait_for_invitations(start: Programs, group: Group) -> None:
    serving = worker(start)
    group.until_waiting(INVITATIONS, 1)
    submitter(start, ONE_CALL)
    serving.hears("started a")
    group.until(lambda: not group.row(INVITATIONS).get("waiting"))


@pytest.mark.deep
def test_worker_busy_with_private_queue_leaves_common_batches_to_others(start: Programs, group: Group) -> None:
    program, other = refused_submitter(start, group)
    other.tell("")
    other.ends(complains=None)
    group.until_waiting(QUEUE, 1)
    program.tell("pool.submit(held, 'a').result()")
    program.hears("started a")
    start.run(["-m", "dthreading", "worker", "pool"], PYTHONPATH=ROOT, WHO="command")
    expect_workers(labelled(start, "none", 0), "command")
