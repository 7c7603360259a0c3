# SPDX-License-Identifier: Apache-2.0
"""Programs that have nothing configured: their objects, their failures, and who can reach their group."""

import contextlib
import re
import socket
import subprocess
import sys
import sysconfig
import venv

import psutil
import pytest

from dthreading._system.advice import shell_line
from tests.system.laptops.laptop import ROOT, TIMEOUT_S, is_running, kill
from tests.system.programs import until

on_windows = pytest.mark.skipif(sys.platform != "win32", reason="concerns Windows")

COUNTER = """
    import pathlib
    from dthreading.objects import named, replicated

    @replicated
    class Counter:
        def __init__(self):
            self.count = 0

        def add(self, value):
            self.count += 1
            return self.count, value

        def hang(self, path):
            pathlib.Path(path).write_text(str(os.getpid()))
            while True:
                pass

    counter = named("counter", Counter)
"""

POOL = """
    import multiprocessing
    lock, total = dthreading.Lock(), dthreading.Value("i", 0)

    def add(results):
        with lock:
            total.value += 1
            results.append(total.value)

    if __name__ == "__main__":
        with dthreading.Manager() as manager, multiprocessing.get_context("spawn").Pool(2) as pool:
            results = manager.list()
            pool.map(add, [results] * 4)
            print(list(results))
"""


def port_of(laptop):
    port, _ = (laptop.state / "socket").read_text().split()
    return int(port)


def test_counting_example_starts_anew_each_time(laptop):
    program = laptop.write((ROOT / "examples" / "count_once.py").read_text(encoding="utf-8"))
    for _ in range(2):
        both = [laptop.start(program), laptop.start(program)]
        assert [one.finish() for one in both] == ["100 jobs done"] * 2


def test_coroutines_and_threads_share_objects(laptop):
    source = """
        import dthreading.asyncio as asyncio

        async def main():
            async with asyncio.Lock(name="lock"), asyncio.Semaphore(2, name="permits"):
                dthreading.queue.Queue(name="jobs").put("job", delay=0.1)
                print(await asyncio.Queue(name="jobs").get(), dthreading.Lock(name="lock").locked())

        asyncio.run(main())
    """
    assert laptop.run(source) == "job True"


def test_pool_shares_unnamed_objects_and_those_of_manager(laptop):
    assert laptop.run(POOL) == "[1, 2, 3, 4]"


def test_executor_runs_calls_and_kills_one_that_hangs(laptop):
    source = """
        from dthreading.futures import Executor

        if __name__ == "__main__":
            with Executor(1) as executor:
                print(list(executor.map(abs, [-1, -2])))
            with Executor(1, time_limit=0.5) as executor:
                print(type(executor.submit(time.sleep, 600).exception()).__name__)
    """
    assert laptop.run(source).splitlines() == ["[1, 2]", "TimeLimitExceeded"]


def test_repeated_reads_see_write_after_replica_is_killed(laptop):
    source = """
        settings = dthreading.Dict(name="settings")
        print([settings.get("stop") for _ in range(100)][-1])
        while not settings.get("stop"):
            time.sleep(0.01)
    """
    reader = laptop.start(laptop.write(source))
    reader.wait_for("None")
    kill(laptop.replica())
    laptop.run("dthreading.Dict(name='settings')['stop'] = True")
    reader.finish()


def test_lock_of_killed_holder_passes_on_before_its_lease_ends(laptop):
    holder = laptop.hold("orders")
    source = "lock = dthreading.Lock(name='orders')\nprint(lock.locked())\nwith lock:\n    print('taken')"
    waiter = laptop.start(laptop.write(source))
    waiter.wait_for("True")
    holder.kill()
    waiter.wait_for("taken")


def test_stopped_holder_keeps_its_lock_after_its_lease(laptop, tmp_path):
    go = tmp_path / "go"
    source = """
        with dthreading.Lock(name="orders"):
            print(f"{os.getpid()} is holding")
            while not os.path.exists(sys.argv[1]):
                time.sleep(0.05)
        print("has left")
    """
    laptop.hold("keeps the group running")
    holder = laptop.start(laptop.write(source), str(go), DTHREADING_LEASE="1")
    holder.wait_for("holding")
    # On Windows, a launcher may have started it. With so short a lease, a warning may precede its line.
    process = psutil.Process(int(holder.output.partition(" is holding")[0].split()[-1]))
    process.suspend()
    waiter = laptop.start(laptop.write("with dthreading.Lock(name='orders'):\n    print('taken')"))
    waiter.wait_for("which is stopped")
    assert laptop.run("print(dthreading.Lock(name='orders').acquire(False))") == "False"
    process.resume()
    go.touch()
    assert holder.finish().endswith("has left")
    assert waiter.finish().endswith("taken")


def test_restarted_replica_frees_only_locks_of_dead_holders(laptop):
    living, dead = laptop.hold("kept"), laptop.hold("freed")
    kill(laptop.replica())
    dead.kill()
    assert laptop.run("with dthreading.Lock(name='freed'):\n    print(dthreading.Lock(name='kept').locked())") == "True"
    assert living.process.poll() is None


def test_data_survives_two_snapshots_and_killed_replica(laptop):
    source = """
        data, snapshots, count = dthreading.Dict(name="data"), set(), 0
        while len(snapshots) < 2:
            count += 1
            data["last"] = count, b"\\r\\n\\x1a" * 150_000
            if os.path.exists(os.environ["SNAPSHOT"]):
                snapshots.add(os.path.getmtime(os.environ["SNAPSHOT"]))
        print(count)
    """
    laptop.hold("orders")
    replica = laptop.replica()
    count = laptop.run(source, SNAPSHOT=str(laptop.state / "replica/snapshot"))
    assert is_running(replica)
    kill(replica)
    source = "count, text = dthreading.Dict(name='data')['last']\nprint(count, len(text))"
    assert laptop.run(source) == f"{count} 450000"


def test_newer_program_replaces_replica_and_keeps_its_locks(laptop):
    laptop.hold("orders")
    older = laptop.replica()
    (laptop.state / "version").write_text(f"0.4.9 {older.pid}")
    assert laptop.run("print(dthreading.Lock(name='orders').locked())") == "True"
    until(lambda: not is_running(older))


def test_unsynced_writes_survive_killed_replica(laptop):
    source = """
        import psutil
        numbers = dthreading.List()
        for number in range(20):
            numbers.append(number)
        print(os.path.exists(sys.argv[1] + "/journal"))
        with open(sys.argv[1] + "/lock") as file:
            psutil.Process(int(file.read())).kill()
        numbers.append(20)
        print(list(numbers) == list(range(21)))
        numbers.clear()  # or the process would warn that they end with it
    """
    assert laptop.start(laptop.write(source), str(laptop.state / "replica")).finish().split() == ["True", "True"]


def test_last_process_warns_of_items_in_unnamed_queue(laptop):
    assert "items end with this process" in laptop.run("jobs = dthreading.queue.Queue()\njobs.put(1)")


def test_replicated_class_takes_paths_and_large_arguments(laptop):
    source = """
    for value in (pathlib.Path.cwd(), b"\\r\\n\\x1a" * 100_000):
        count, returned = counter.add(value)
        print(count, returned == value)
    """
    assert laptop.run(COUNTER + source).splitlines() == ["1 True", "2 True"]


def test_stuck_worker_ends_with_its_replica(laptop):
    pid_file = laptop.project / "pid"
    pid_file.touch()
    caller = laptop.start(laptop.write(COUNTER + "    counter.hang(sys.argv[1])"), str(pid_file))
    until(pid_file.read_text)
    worker = psutil.Process(int(pid_file.read_text()))
    try:
        caller.kill()
        kill(laptop.replica())
        until(lambda: not is_running(worker))
    finally:
        kill(worker)


def test_port_refuses_client_with_another_secret(laptop):
    laptop.hold("orders")
    laptop.command("secret", "other").finish()
    asking = ("locks", "--servers", f"127.0.0.1:{port_of(laptop)}", "--secret-file")
    assert "secret" in laptop.command(*asking, "other").finish(1)
    assert "orders" in laptop.command(*asking, str(laptop.state / "secret")).finish()


@on_windows
def test_replica_survives_more_connections_than_select_takes(laptop):
    laptop.hold("orders")
    replica = laptop.replica()
    with contextlib.ExitStack() as stack:
        for _ in range(600):
            stack.enter_context(socket.create_connection(("127.0.0.1", port_of(laptop))))
        laptop.command("status").process.wait()  # by its end, the others have been accepted
    assert laptop.run("print(dthreading.Lock(name='orders').locked())") == "True"
    assert is_running(replica)


def test_name_is_one_lock_whatever_the_folder_host_name_or_case(laptop):
    laptop.hold("orders")
    (laptop.project / "below").mkdir()
    asking = "import dthreading; print(dthreading.Lock(name='orders').locked())"
    renamed = f"import socket; socket.gethostname = lambda: 'elsewhere'; {asking}"
    assert laptop.start("-c", renamed, folder="below").finish() == "True"
    if laptop.project.with_name("PROJECT").exists():  # the file system ignores case
        assert laptop.start(laptop.write(asking).swapcase()).finish() == "True"


def test_each_run_of_pytest_has_own_objects_which_its_children_share(laptop):
    source = """
        import subprocess

        def test_count():
            dthreading.List(name="runs").append(1)
            child = "import dthreading; dthreading.List(name='runs').append(2)"
            subprocess.run([sys.executable, "-c", child], check=True)
            assert list(dthreading.List(name="runs")) == [1, 2]
    """
    tests = laptop.write(source, "test_runs.py")
    for _ in range(2):
        laptop.start("-m", "pytest", tests).finish()


@on_windows
def test_programs_work_behind_launcher_of_virtual_environment(laptop):
    folder = laptop.project / ".venv"
    venv.create(folder)
    (folder / "Lib/site-packages/ours.pth").write_text(f"{ROOT}\n{sysconfig.get_path('purelib')}\n")
    laptop.python = str(folder / "Scripts/python.exe")
    test_pool_shares_unnamed_objects_and_those_of_manager(laptop)
    test_replicated_class_takes_paths_and_large_arguments(laptop)
    test_each_run_of_pytest_has_own_objects_which_its_children_share(laptop)
    test_lock_of_killed_holder_passes_on_before_its_lease_ends(laptop)


def test_naming_variable_is_read(laptop):
    program = laptop.write(
        "class Cache:\n    def __init__(self):\n        self.lock = dthreading.Lock()\nCache().lock.acquire()"
    )
    assert "AmbiguousName" in laptop.start(program, DTHREADING_NAMING="strict").finish(1)


def test_path_is_a_key(laptop):
    source = """
        from pathlib import Path
        seen = dthreading.Set(name="seen")
        seen.add(Path.cwd())
        print(list(seen) == [Path.cwd()])
    """
    assert laptop.run(source) == "True"


def test_run_ends_when_program_and_replica_die_together(laptop):
    crawler = laptop.write("""
        unnamed = dthreading.Set()
        print(unnamed.add(1), dthreading.Set(name="named").add(1))
        time.sleep(int(sys.argv[1]))
        unnamed.clear()  # or the process would warn that its item ends with it
        """)
    first = laptop.start(crawler, "600")
    first.wait_for("True True")
    replica = laptop.replica()
    replica.suspend()
    first.kill()
    kill(replica)
    assert laptop.start(crawler, "0").finish() == "True False"


@pytest.mark.skipif(sys.platform == "win32", reason="Windows cannot fork")
@pytest.mark.parametrize("use", ["pass", "len(unnamed)"], ids=["no session", "session"])
def test_daemon_keeps_run_when_its_parent_and_replica_die_together(laptop, tmp_path, use):
    go = tmp_path / "go"
    service = laptop.write(f"""
        unnamed = dthreading.Set()
        unnamed.add(1)
        if os.fork():
            time.sleep(600)
        os.setsid()
        {use}
        print("forked")
        while not os.path.exists(sys.argv[1]):
            time.sleep(0.05)
        print(f"size {{len(unnamed)}}")
        unnamed.clear()
        """)
    parent = laptop.start(service, str(go))
    try:
        parent.wait_for("forked")
        replica = laptop.replica()
        replica.suspend()
        parent.kill()
        kill(replica)
    finally:
        go.touch()
    until(lambda: "size" in parent.output)
    assert "size 1" in parent.output


def test_line_of_shell_in_error_recovers_damaged_group(laptop):
    laptop.run("dthreading.Dict(name='data')['key'] = 'value'")
    kill(laptop.replica())
    (laptop.state / "replica/identity").write_bytes(b"")
    read = laptop.write("sys.stderr.reconfigure(encoding='utf-8')\nprint(dthreading.Dict(name='data')['key'])")
    _, line, _ = laptop.start(read).finish(code=1).splitlines()[-1].split("`")
    subprocess.run(line, shell=True, env=laptop.environment, timeout=TIMEOUT_S, check=True)
    assert laptop.start(read).finish() == "value"


@pytest.mark.parametrize("folder", ["my apps", "R&D"])
def test_advised_namespace_leads_to_the_data_of_an_earlier_release(laptop, folder):
    programs = []
    for release in ("v1", "v2"):
        project = laptop.project / folder / release
        project.mkdir(parents=True)
        (project / "pyproject.toml").touch()
        source = "sys.stderr.reconfigure(encoding='utf-8')\njobs = dthreading.queue.Queue(name='jobs')\njobs.put(1)"
        programs.append(laptop.write(f"{source}\nprint('size', jobs.qsize())", f"{folder}/{release}/app.py"))
    laptop.start(programs[0]).finish()
    refusal = laptop.start(programs[1]).finish(code=1)
    (setting,) = re.findall(r"AmbiguousName: .* program, set (.*) for all releases", refusal)
    start = f"set {setting}&& " if sys.platform == "win32" else f"{setting} "
    line = start + shell_line(sys.executable, programs[1])
    shown = subprocess.run(line, shell=True, env=laptop.environment, timeout=TIMEOUT_S, check=True, capture_output=True)
    assert shown.stdout.strip() == b"size 2"


def test_program_without_servers_is_refused_only_while_those_of_its_project_may_run(laptop, tmp_path):
    laptop.environment["XDG_CONFIG_HOME"] = str(tmp_path)  # on Windows, a test run ignores the records in any home
    trying = """
        import contextlib
        with contextlib.suppress(dthreading.DThreadingError), dthreading.deadline(0.1):
            dthreading.Lock(name="orders").locked()
    """
    asking = laptop.write("print(dthreading.Lock(name='orders').locked())")
    with socket.create_server(("127.0.0.1", 0)) as server:
        laptop.run(trying, DTHREADING_SERVERS=f"127.0.0.1:{server.getsockname()[1]}")
        assert "WrongGroup: no servers are set" in laptop.start(asking).finish(code=1)
    assert laptop.start(asking).finish() == "False"
    laptop.run(trying, DTHREADING_SERVERS=f"unix:{laptop.project / 'missing'}")
    assert laptop.start(asking).finish() == "False"


def test_advised_deletion_reaches_the_embedded_group_from_a_shell_that_names_servers(laptop):
    laptop.environment["DTHREADING_NAMESPACE"] = "shop"
    put = laptop.write("sys.stderr.reconfigure(encoding='utf-8')\ndthreading.queue.Queue(name='jobs').put(1)")
    laptop.run("dthreading.queue.Queue(name='jobs').shutdown()")
    (command,) = re.findall("`(dthreading delete .*?)`", laptop.start(put).finish(code=1))
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        environment = laptop.environment | {"DTHREADING_SERVERS": f"127.0.0.1:{unused.getsockname()[1]}"}
        line = f"{shell_line(sys.executable)} -m {command}"
        subprocess.run(line, shell=True, env=environment, timeout=TIMEOUT_S, check=True)
    laptop.start(put).finish()


def test_command_that_names_the_stopped_embedded_group_says_that_it_does_not_run(laptop):
    refusal = laptop.command("why", "jobs", "--servers", f"unix:{laptop.state / 'socket'}").finish(code=1)
    assert "the embedded local group does not run now" in refusal
