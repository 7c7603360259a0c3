# SPDX-License-Identifier: Apache-2.0
"""Programs that used to get separate locks without a word: they share them, or are told."""

import textwrap
from collections.abc import Iterator

import pytest

from tests.system.programs import until
from tests.system.project_layouts import HOLD, Layout, one_lock

NAMED = "lock = threading.Lock(name='orders')\n"


@pytest.fixture(scope="module")
def machine() -> Iterator[Layout]:
    with Layout() as layout:
        yield layout


@pytest.fixture
def here(machine: Layout) -> Iterator[Layout]:
    machine.move()
    yield machine
    machine.stop()


def test_name_that_is_in_use_in_another_folder_is_refused_until_that_program_ends(here: Layout) -> None:
    text = """
        import dthreading.asyncio as asyncio
        def in_transaction():
            with threading.Transaction() as transaction:
                transaction.put(queue.Queue(name="own"), 1)
                transaction.put(jobs, 1)
        jobs = queue.Queue(name="jobs")
        uses = [
            lock.acquire,
            lambda: asyncio.run(asyncio.Queue(name="jobs").put(1)),
            in_transaction,
            lambda: queue.task_from(queue.Queue(name="own"), jobs).__enter__(),
        ]
        for use in uses:
            try:
                say("returned", use())
            except threading.AmbiguousName as error:
                assert f"set DTHREADING_NAMESPACE={sys.argv[1]} for both" in str(error), error
        say("refused")
        told()
        say(lock.acquire(), queue.Queue(name="own").qsize())
    """
    holder = "jobs = queue.Queue(name='jobs')\njobs.qsize()\n" + HOLD
    here.write({"one/job.py": NAMED + holder, "two/job.py": NAMED + textwrap.dedent(text)})
    first = here.run("one/job.py")
    first.hears("True")
    second = here.run("two/job.py", str(here.folder / "one"))
    second.hears("refused")
    first.tell()
    first.ends()
    until(lambda: str(here.folder / "one") not in here.ask("locks"))
    second.tell()
    second.ends(says=("True 0",))


def test_new_release_is_refused_and_each_cure_works(here: Layout) -> None:
    text = """
        threading.configure(namespace=sys.argv[1] or None)
        mails = queue.Queue(name="mails")
        mails.put("Ada")
        say(mails.qsize())
    """
    for release in "123":
        here.write({f"releases/{release}/job.py": text, f"releases/{release}/pyproject.toml": ""})
    old, new = (str(here.folder / "releases" / release) for release in "12")
    here.run("releases/1/job.py", "").ends(says=("1",))
    here.run("releases/2/job.py", "").ends(1, complains=f"`dthreading delete mails --namespace {old}`")
    here.run("releases/2/job.py", old).ends(says=("2",))
    here.run("releases/2/job.py", new).ends(says=("1",))
    for folder in old, new:
        here.ask("delete", "mails", "--namespace", folder)
    here.run("releases/3/job.py", "").ends(says=("1",))


def test_claim_is_not_taken_again_in_a_new_release_and_each_cure_works(here: Layout) -> None:
    text = """
        from dthreading.objects import named
        from dthreading.objects.ready import Claim
        threading.configure(namespace=sys.argv[1] or None)
        say(bool(named("invoices", Claim).take(3600)))
    """
    for release in "12":
        here.write({f"releases/{release}/job.py": text, f"releases/{release}/pyproject.toml": ""})
    old = str(here.folder / "releases/1")
    here.run("releases/1/job.py", "").ends(says=("True",))
    here.run("releases/2/job.py", "").ends(1, complains=f"`dthreading delete --force invoices --namespace {old}`")
    here.run("releases/2/job.py", old).ends(says=("False",))
    here.ask("delete", "--force", "invoices", "--namespace", old)
    here.run("releases/2/job.py", "").ends(says=("True",))


def test_two_marked_projects_use_one_name_without_a_word(here: Layout) -> None:
    for project in "shop", "blog":
        here.write({f"{project}/job.py": NAMED + HOLD, f"{project}/pyproject.toml": ""})
    programs = [here.run(f"{project}/job.py") for project in ("shop", "blog")]
    for program in programs:
        program.hears("True")
    for program in programs:
        program.tell()
        program.ends()


def test_objects_of_a_former_project_stay_reachable(here: Layout) -> None:
    text = """
        from dthreading.objects import named
        from dthreading.objects.ready import Counter
        jobs = queue.Queue(name='jobs')
        jobs.put(1)
        say(jobs.qsize(), named('visits', Counter).add())
    """
    here.write({"site/commands/job.py": text, "site/view.py": text})
    here.run("site/commands/job.py").ends(says=("1 1",))
    here.write({"site/manage.py": ""})
    here.run("site/commands/job.py").ends(says=("2 2",))
    here.run("site/view.py").ends(says=("3 3",))


@pytest.mark.parametrize(
    ("copies", "driver"),
    [
        ("dask-scratch-space/worker-a1", ["driver.py"]),
        ("ray/runtime_resources/working_dir_files/_ray_pkg_1", ["-c", "import driver"]),
        ("spark-1/userFiles-2", ["-m", "driver"]),
    ],
)
def test_worker_shares_the_locks_of_its_drivers_module(here: Layout, copies: str, driver: list[str]) -> None:
    worker = here.folder / "site-packages/ray/_private/workers/default_worker.py"
    store = "named = threading.Lock(name='db')\nunnamed = threading.Lock()"
    here.write({
        "shop/pyproject.toml": "",
        "shop/store.py": store,
        f"{copies}/store.py": store,
        f"{copies}/pyproject.toml": "",
        str(worker): "sys.path.insert(0, '')\nimport store\nsay(store.named.locked(), store.unnamed.locked())",
        "shop/driver.py": f"""
            import store, subprocess
            with store.named, store.unnamed:
                subprocess.run([sys.executable, {str(worker)!r}], cwd={str(here.folder / copies)!r})
        """,
    })  # fmt: skip
    here.run(*driver, within="shop").ends(says=("True True",))


def test_locks_made_on_one_line_are_shared(here: Layout) -> None:
    here.write({"job.py": "other, lock = threading.Lock(), threading.Lock()\n" + HOLD})
    assert one_lock(here.run("job.py"), here.run("job.py"))


def test_locks_in_a_modules_list_or_dict_are_shared() -> None:
    text = """
        pair = (threading.Lock(), 1)
        by_name = {'a': threading.Lock(), 'b': None}
        by_key = {key: threading.Semaphore() for key in {'a', 'b', 'c'}}
        stripes = [threading.Lock() for _ in range(8)]
        first, second = (threading.Lock() for _ in range(2))
        meant = [threading.Lock(private=True)]
        locks = pair[0], by_name['a'], by_key['b'], stripes[3], first, meant[0]
        say(*(lock.acquire(blocking=False) for lock in locks))
        told()
    """
    with Layout() as here:
        here.write({"job.py": text})
        here.run("job.py").hears("True True True True True True")
        second = here.run("job.py")
        second.hears("False False False False True True")
        assert not second.complaints()


def test_event_set_by_an_exited_process_is_reported_to_a_new_one(here: Layout) -> None:
    text = """
        stopping = threading.Event()
        say(stopping.is_set())
        told()
        stopping.set()
    """
    here.write({"worker.py": text})
    stays = here.run("worker.py")
    stays.hears("False")
    leaves = here.run("worker.py")
    leaves.tell()
    leaves.ends(says=("False",))
    until(lambda: here.ask("sessions").count("worker") == 1)
    new = here.run("worker.py")
    new.hears("True")
    until(lambda: "'worker.stopping' was set by a process that has exited" in new.complaints())


def test_event_of_the_previous_run_or_of_a_child_causes_no_warning(here: Layout) -> None:
    text = """
        done = threading.Event()
        if not os.fork():
            say(done.is_set())
            done.set()
            sys.exit()
        os.wait()
        say(done.is_set())
    """
    here.write({"job.py": text})
    for _ in range(2):
        here.run("job.py").ends(says=("False", "True"))
