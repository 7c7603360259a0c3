# SPDX-License-Identifier: Apache-2.0
"""Which unconfigured processes share an object: each part of the rule, on an old and a new interpreter.

The programs try to acquire a lock, print whether they did, and keep holding it.
"""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.system.programs import until
from tests.system.project_layouts import HOLD, Layout, one_lock

UNNAMED = "lock = threading.Lock()\n"
NAMED = "lock = threading.Lock(name='orders')\n"


@pytest.fixture(scope="module")
def machine() -> Iterator[Layout]:
    with Layout() as layout:
        yield layout


@pytest.fixture
def here(machine: Layout) -> Iterator[Layout]:
    """The machine, with an empty folder and no running programs."""
    machine.move()
    yield machine
    machine.stop()


# --- unnamed: the file


def test_two_scripts_share_objects_of_common_module(here: Layout) -> None:
    here.write({
        "jobs/line.py": "work = queue.Queue()",
        "jobs/producer.py": "from line import work\nwork.put('a job')\nsay('put')\ntold()",
        "jobs/consumer.py": "from line import work\nsay(work.get(timeout=20))",
    })  # fmt: skip
    here.run("producer.py", within="jobs").hears("put")
    here.run("jobs/consumer.py").ends(says=("a job",))


def test_module_objects_are_shared_however_module_is_started(here: Layout) -> None:
    """It is run with -m, by path, by import, through a link, from another folder, and with a minimal environment."""
    here.write({
        "code/shop/__init__.py": "",
        "code/shop/worker.py": UNNAMED + HOLD,
        "code/start.py": "import shop.worker",
    })  # fmt: skip
    (here.folder / "link").symlink_to("code")
    assert one_lock(
        here.run("-m", "shop.worker", within="code"),
        here.run("shop/worker.py", within="code"),
        here.run("code/start.py"),
        here.run(str(here.folder / "link" / "start.py"), within="elsewhere"),
        here.run("../link/shop/worker.py", within="elsewhere", PATH="/bin"),
    )


def test_two_projects_under_one_launcher_share_nothing(here: Layout) -> None:
    """As under a web server or a supervisor, the launcher and all names are the same."""
    here.write({"launcher.py": "sys.path.insert(0, '')\nimport app"})
    for text in (UNNAMED, NAMED):
        here.write({"one/app.py": text + HOLD, "two/app.py": text + HOLD, "one/setup.py": "", "two/setup.py": ""})
        assert not one_lock(*(here.run("../launcher.py", within=project) for project in ("one", "two")))


def test_unnamed_objects_in_interactive_session_are_private(here: Layout) -> None:
    here.write({"beside.py": ""})
    lines = f"import dthreading as threading\n{UNNAMED}print(lock.acquire(blocking=False), flush=True)"
    assert not one_lock(*(here.run("-i", "-q", typed=lines) for _ in range(2)))
    assert not one_lock(*(here.run("-i", "-q", "beside.py", typed=lines) for _ in range(2)))
    assert not one_lock(*(here.run("-c", f"{lines}\ninput()") for _ in range(2)))


# --- named: the project


@pytest.mark.parametrize("mark", ["pyproject.toml", "setup.py", ".git"])
def test_scripts_of_project_share_named_objects(here: Layout, mark: str) -> None:
    here.write({f"shop/{mark}": "", "shop/tools/clean.py": NAMED + HOLD, "shop/src/shop/serve.py": NAMED + HOLD})
    here.write({"other/pyproject.toml": "", "other/clean.py": NAMED + HOLD})
    assert one_lock(here.run("shop/tools/clean.py"), here.run("serve.py", within="shop/src/shop"))
    here.run("../other/clean.py", within="shop").hears("True")


def test_scripts_of_project_share_named_user_objects(here: Layout) -> None:
    counting = "from dthreading.objects import named\nfrom dthreading.objects.ready import Counter\n"
    plainly = counting + "visits = named('visits', Counter)\nsay(visits.add())\ntold()"
    inside = (
        counting + "class Shop:\n  def __init__(self): self.visits = named('visits', Counter)\nsay(Shop().visits.add())"
    )
    here.write({"shop/setup.py": "", "shop/tools/clean.py": plainly, "shop/serve.py": inside})
    here.write({"other/setup.py": "", "other/clean.py": plainly})
    here.run("shop/tools/clean.py").hears("1")
    here.run("shop/serve.py").hears("2")
    here.run("other/clean.py").hears("1")


def test_project_root_defaults_to_folder_above_packages(here: Layout) -> None:
    """A world-writable folder such as /tmp is no project root, and dotfiles in a home folder do not make one."""
    here.write({
        "pyproject.toml": "",
        "plain/shop/__init__.py": "",
        "plain/shop/till/__init__.py": "",
        "plain/shop/till/count.py": NAMED + HOLD,
        "plain/start.py": NAMED + HOLD,
        "apart/start.py": NAMED + HOLD,
        "../home/.git": "",
        "../home/one/start.py": NAMED + HOLD,
        "../home/two/start.py": NAMED + HOLD,
    })  # fmt: skip
    here.folder.chmod(0o1777)
    assert one_lock(here.run("plain/shop/till/count.py"), here.run("plain/start.py"))
    here.run("apart/start.py").ends(1, complains=f"in use in the folder {here.folder / 'plain'},")
    here.stop()
    until(lambda: "orders" not in here.ask("locks"))
    here.run("../home/one/start.py").hears("True")
    here.run("../home/two/start.py").ends(1, complains=f"in use in the folder {here.home / 'one'},")


def test_interactive_session_uses_project_of_working_directory(here: Layout) -> None:
    here.write({"shop/pyproject.toml": "", "shop/notes/first": "", "shop/start.py": NAMED + HOLD})
    lines = f"import dthreading as threading\n{NAMED}print(lock.acquire(blocking=False), flush=True)"
    assert one_lock(
        here.run("-i", "-q", typed=lines, within="shop/notes"),
        here.run("-i", "-q", typed=lines, within="shop"),
        here.run("shop/start.py"),
    )
    here.write({"elsewhere/pyproject.toml": ""})
    here.run("-i", "-q", typed=lines, within="elsewhere").hears("True")


def test_explicit_namespace_applies_to_all_objects(here: Layout) -> None:
    """This is for a project that is moved, or deployed to a new folder each time."""
    for text in (UNNAMED, NAMED):
        here.write({"old/start.py": text + HOLD, "new/start.py": text + HOLD})
        assert one_lock(*(here.run(f"{folder}/start.py", DTHREADING_NAMESPACE="shop") for folder in ("old", "new")))


# --- what pip has installed


@pytest.fixture
def site(here: Layout) -> str:
    return here.make_environment("venv")


def test_library_objects_belong_to_importing_project(here: Layout, site: str) -> None:
    here.write({
        f"{site}/library.py": UNNAMED + "same = threading.Lock(name='orders')",
        "one/start.py": "from library import lock\n" + HOLD,
        "one/again.py": "from library import lock\n" + HOLD,
        "two/start.py": "from library import lock\n" + HOLD,
        "two/named.py": "from library import same as lock\n" + HOLD,
        "one/named.py": "from library import same as lock\n" + HOLD,
        "one/setup.py": "",
        "two/setup.py": "",
    })  # fmt: skip
    assert one_lock(here.run("one/start.py", environment="venv"), here.run("one/again.py", environment="venv"))
    here.run("two/start.py", environment="venv").hears("True")
    assert not one_lock(*(here.run(f"{name}/named.py", environment="venv") for name in ("one", "two")))


def test_library_under_installed_launcher_uses_launched_project(here: Layout, site: str) -> None:
    here.write({
        f"{site}/library.py": UNNAMED,
        f"{site}/launcher.py": "sys.path.insert(0, '')\nimport app",
        "venv/bin/launch": "import launcher",
        "one/app.py": "from library import lock\n" + HOLD,
        "two/app.py": "from library import lock\n" + HOLD,
    })  # fmt: skip
    assert one_lock(
        here.run("-m", "launcher", within="one", environment="venv"),
        here.run("../venv/bin/launch", within="one", environment="venv"),
    )
    here.run("../venv/bin/launch", within="two", environment="venv").hears("True")


def test_programs_of_installed_project_share_objects(here: Layout, site: str) -> None:
    text = UNNAMED + "same = threading.Lock(name='orders')"
    here.write({f"{site}/shop/__init__.py": "", f"{site}/shop/common.py": text})
    here.write({f"venv/bin/shop-{name}": "from shop.common import lock\n" + HOLD for name in ("web", "work")})
    here.write({f"venv/bin/named-{name}": "from shop.common import same as lock\n" + HOLD for name in ("web", "work")})
    for kind in ("shop", "named"):
        assert one_lock(
            here.run(f"venv/bin/{kind}-web", environment="venv", within="."),
            here.run(f"../venv/bin/{kind}-work", environment="venv", within="elsewhere"),
        )


# --- children

CHILDREN = """
    import multiprocessing
    from library import lock as of_library
    of_file = threading.Lock()
    named = threading.Lock(name="orders")
    typed = {}
    exec("import dthreading; lock = dthreading.Lock()", typed)

    def nothing():
        pass

    def try_all(answers, own):
        answers.put([lock.acquire(blocking=False) for lock in (of_library, of_file, named, own)])

    if __name__ == "__main__":
        method = sys.argv[1]
        multiprocessing.set_start_method(method)
        os.environ["DTHREADING_NAMESPACE"] = "of somebody else"
        here = os.getcwd()
        os.chdir("/")
        first = multiprocessing.Process(target=nothing)  # starts the fork server, if that is the method
        first.start()
        first.join()
        del os.environ["DTHREADING_NAMESPACE"]
        os.chdir(here)
        answers = multiprocessing.Queue()
        with of_library, of_file, named, typed["lock"]:
            child = multiprocessing.Process(target=try_all, args=(answers, typed["lock"]))
            child.start()
            say(answers.get())
            child.join()
"""


@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_children_share_all_objects_of_parent(here: Layout, site: str, method: str) -> None:
    """This includes the children of a fork server that was started elsewhere with other settings."""
    here.write({f"{site}/library.py": UNNAMED, "one/start.py": CHILDREN})
    program = here.run("one/start.py", method, environment="venv")
    program.ends(says=("[False, False, False, False]",), complains=None)


def test_commands_show_project_of_each_object(here: Layout) -> None:
    text = (
        UNNAMED + "same = threading.Lock(name='orders')\nassert lock.acquire() and same.acquire()\nsay('holds')\ntold()"
    )
    here.write({"shop/pyproject.toml": "", "shop/tools/clean.py": text})
    here.run("shop/tools/clean.py").hears("holds")
    header, *rows = [re.split("  +", row) for row in here.ask("locks").splitlines()]
    assert header[:3] == ["KIND", "NAME", "PROJECT"]
    shop = here.folder / "shop"
    listed = [row[:3] for row in rows]
    assert ["Lock", "clean.lock", f"{shop}: tools/clean.py"] in listed, listed
    assert ["Lock", "orders", str(shop)] in listed, listed


# --- tests


TESTS = """
    import subprocess, till
    from pathlib import Path

    def test_it():
        say(till.lock.acquire(False), till.own.acquire(False))
        done = subprocess.run([sys.executable, "serve.py"], input="go\\n", capture_output=True, text=True)
        say(done.stdout.strip())
        told()

    def test_workers():
        Path(os.environ["PYTEST_XDIST_WORKER"]).write_text(str(till.lock.acquire(False)))
        while len(list(Path().glob("gw*"))) < 2:
            time.sleep(0.01)
"""


def test_pytest_run_is_isolated_from_other_programs(here: Layout) -> None:
    """A test run shares nothing with a concurrent program or another run, whether its tests use locks directly or start
    a program that does. The workers of one run share, and so do the programs that they start.
    """
    here.write({
        "shop/pyproject.toml": "",
        "shop/till.py": NAMED + "own = threading.Lock()",
        "shop/serve.py": "import till\nsay(till.lock.acquire(False), till.own.acquire(False))\ntold()",
        "shop/test_shop.py": TESTS,
    })  # fmt: skip
    # pytest and xdist are pure Python, unlike other packages there, so any interpreter can load them.
    given = {"PYTHONPATH": str(Path(pytest.__file__).parent.parent), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    options = ("-m", "pytest", "-q", "-p", "no:cacheprovider", "-p", "xdist")
    here.run("serve.py", within="shop").hears("True True")
    for _ in range(2):
        tests = here.run(*options, "-s", "test_shop.py::test_it", within="shop", **given)
        assert [tests.hears() for _ in range(2)] == ["True True", "False False"]
    workers = ("--tx", "2*popen", "--dist", "each", "test_shop.py::test_workers")
    workers = here.run(*options, *workers, within="shop", **given)
    assert workers.process.wait(60) == 0, workers._rest() + workers.complaints()
    assert sorted(path.read_text() for path in (here.folder / "shop").glob("gw*")) == ["False", "True"]


SUITE = """
    import subprocess, unittest, till

    class Test(unittest.TestCase):
        def test(self):
            child = subprocess.Popen([sys.executable, "serve.py"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            say(child.stdout.readline().decode().strip(), till.lock.acquire(False))
            child.communicate(b"go\\n")
"""
MAIN = "    if __name__ == '__main__':\n        unittest.main()\n"
DISCOVER = "unittest.TextTestRunner().run(unittest.defaultTestLoader.discover('.'))"


@pytest.mark.parametrize(
    "command",
    [
        "-X dev -uWignore -munittest", "-m cProfile -o /dev/null -m unittest", "test_shop.py", "-m test_shop",
        "check.py", "manage.py test", "ci.py", "tasks.py check", "plain_test.py",
    ],
)  # fmt: skip
def test_tests_are_isolated_from_server_however_they_are_run(command: str) -> None:
    """They do share with a program that they start, even before they have used a lock themselves."""
    with Layout() as here:
        here.write({
            "till.py": NAMED,
            "serve.py": "from till import lock\n" + HOLD,
            "test_shop.py": SUITE + MAIN,
            "check.py": SUITE + MAIN,
            "manage.py": f"import till, unittest\ntill.lock.locked()\nif sys.argv[1] == 'test': {DISCOVER}",
            "ci.py": f"import unittest\ndef main(): {DISCOVER}\nmain()",
            "tasks.py": f"import unittest\nif sys.argv[1] == 'check': {DISCOVER}",
            "plain_test.py": SUITE + "    Test().test()",
        })  # fmt: skip
        here.run("serve.py").hears("True")
        here.run(*command.split()).hears("True False")


@pytest.mark.parametrize("script", ["test_drive.py", "selftesting.py"])
def test_program_is_not_test_run_because_of_name_or_own_tests(script: str) -> None:
    with Layout() as here:
        own = "import unittest\nif '--check' in sys.argv:\n    unittest.main()\n" if "self" in script else "# a test\n"
        here.write({script: own + NAMED + HOLD})
        assert one_lock(here.run(script), here.run(script))


def test_unittest_run_is_isolated_from_other_programs(here: Layout) -> None:
    test = "import unittest\nclass Test(unittest.TestCase):\n    def test(self):\n"
    here.write(
        {"serve.py": NAMED + HOLD, "test_shop.py": test + "        " + (NAMED + HOLD).replace("\n", "\n        ")}
    )
    here.run("serve.py").hears("True")
    assert not one_lock(*(here.run("-m", "unittest", "test_shop") for _ in range(2)))


GUARDS = """
    class Ledger(threading.Lock):
        def __init__(self):
            super().__init__(name="ledger")
    class Jobs(queue.SimpleQueue):
        def __init__(self):
            super().__init__(name="jobs")
"""


def test_subclass_that_names_itself_is_one_lock_for_all_projects_that_import_it(here: Layout) -> None:
    holder = f"import guards\nlock = guards.Ledger()\n{HOLD}"
    here.write({f"{project}/pyproject.toml": "" for project in ("common", "web", "night")})
    here.write({"common/guards.py": GUARDS, "web/serve.py": holder, "night/close.py": holder})
    common = str(here.folder / "common")
    assert one_lock(here.run("web/serve.py", PYTHONPATH=common), here.run("night/close.py", PYTHONPATH=common))


def test_subclass_that_names_itself_leaves_no_backlog_in_its_callers_project(here: Layout) -> None:
    """Release 0.15.0 has put the items of `Jobs()` where `web/former.py` puts them."""
    take = """
        import guards
        try:
            say(guards.Jobs().get_nowait())
        except queue.Empty:
            say("empty")
        except threading.AmbiguousName as error:
            say(error)
    """
    put = "for job in 'ab': queue.SimpleQueue(name='jobs').put(job)"
    here.write({"common/pyproject.toml": "", "web/pyproject.toml": "", "common/guards.py": GUARDS})
    here.write({"web/former.py": put, "web/take.py": take})
    common, web = str(here.folder / "common"), str(here.folder / "web")
    here.run("web/former.py").ends()
    refusal = here.run("web/take.py", PYTHONPATH=common).hears()
    assert f"set DTHREADING_NAMESPACE={web} " in refusal
    here.run("web/take.py", PYTHONPATH=common, DTHREADING_NAMESPACE=web).ends(says=("a",))
    _, deletion, _ = refusal.split("`")
    here.ask(*deletion.split()[1:])
    here.run("web/take.py", PYTHONPATH=common).ends(says=("empty",))
    # A queue that was emptied leaves nothing behind either.
    here.run("web/former.py").ends()
    for job in "ab":
        here.run("web/take.py", PYTHONPATH=common, DTHREADING_NAMESPACE=web).ends(says=(job,))
    here.run("web/take.py", PYTHONPATH=common).ends(says=("empty",))
