# SPDX-License-Identifier: Apache-2.0
"""A process keeps its project, its group and its main module, whatever changes after it has imported dthreading."""

from collections.abc import Iterator

import pytest

from tests.system.project_layouts import HOLD, Layout, one_lock

NAMED = "lock = threading.Lock(name='orders')\n"
AFTER_MAIN = """
def late():
    while "__file__" in globals():
        time.sleep(0.01)
    work()
threading.Thread(target=late).start()
"""
LIBRARY = {"lib/site-packages/library.py": f"def hold():\n    {NAMED}    say(lock.acquire(False))\n    told()"}


@pytest.fixture(scope="module")
def machine() -> Iterator[Layout]:
    with Layout() as layout:
        yield layout


@pytest.fixture
def here(machine: Layout) -> Iterator[Layout]:
    machine.move()
    machine.write({"shop/pyproject.toml": "", "shop/holder.py": NAMED + HOLD, **LIBRARY})
    yield machine
    machine.stop()


def test_thread_keeps_project_after_main_thread_has_ended(here: Layout) -> None:
    here.write({
        "shop/own.py": f"def work():\n    {NAMED}    say(lock.acquire(False))\n    told()\n{AFTER_MAIN}",
        "shop/installed.py": f"from library import hold as work\n{AFTER_MAIN}",
    })  # fmt: skip
    here.run("shop/holder.py").hears("True")
    for script in "own.py", "installed.py":
        here.run(f"../shop/{script}", within="elsewhere", PYTHONPATH=f"{here.folder}/lib/site-packages").hears("False")


def test_classes_of_script_travel_after_main_thread_has_ended(here: Layout) -> None:
    source = """
import enum
from dthreading.objects import named, replicated
class Colour(enum.Enum):
    RED = 1
@replicated
class Palette:
    def first(self):
        return Colour.RED
def work():
    results = queue.Queue(name="results")
    if sys.argv[1:]:
        say(results.get(timeout=20) is Colour.RED)
    else:
        results.put(named("palette", Palette).first())
"""
    here.write({"shop/job.py": source + AFTER_MAIN})
    here.run("shop/job.py").ends()
    here.run("shop/job.py", "read").ends(says=("True",))


def test_script_of_launcher_keeps_project_when_argv_changes(here: Layout) -> None:
    here.write({"shop/job.py": "import library\nsys.argv[:] = ['job']\nos.chdir('/')\nlibrary.hold()"})
    launched = here.run("-m", "cProfile", "shop/job.py", PYTHONPATH=f"{here.folder}/lib/site-packages")
    assert one_lock(launched, here.run("shop/holder.py"))


def test_startup_file_is_not_the_program(here: Layout) -> None:
    here.write({"dotfiles/startup.py": "import dthreading"})
    typed = here.run("-i", "-q", typed=NAMED + HOLD, within="shop", PYTHONSTARTUP=f"{here.folder}/dotfiles/startup.py")
    assert one_lock(typed, here.run("shop/holder.py"))


def test_forked_child_keeps_group_when_home_changes(here: Layout) -> None:
    source = """
os.environ["HOME"] = os.getcwd()
if not os.fork():
    say(threading.Lock(name="orders").acquire(False), os.path.exists(".local"))
    os._exit(0)
os.wait()
"""
    here.write({"shop/job.py": f"{NAMED}lock.acquire()\n{source}"})
    here.run("shop/job.py").ends(says=("False False",), complains=None)
