# SPDX-License-Identifier: Apache-2.0
"""Queue items that use a script's own classes and sentinels: who can read them. Reading never runs the script."""

import textwrap
from pathlib import Path

import pytest

from tests.system.programs import PRELUDE, Group, Programs

COMMON = """
import dthreading.queue as queue
jobs = queue.Queue(name="jobs")
STOP = object()
"""

CONSUMER = """
    from common import *
    while (job := jobs.get()) is not STOP:
        say(job)
    say("stopped")
"""

TASKS = """
    from dataclasses import dataclass
    todo = queue.Queue(name="todo")

    @dataclass
    class Task:
        page: str

        class Part(str):
            pass

        def done(self):
            return self.page + " is done"

    if __name__ == "__main__":
        {main}
"""


@pytest.mark.parametrize("imports", ["from common import *", "import others", "from others import jobs, HALT as STOP"])
def test_imported_sentinel_is_sent_by_defining_module(
    group: Group, start: Programs, tmp_path: Path, imports: str
) -> None:
    """It does not matter how the producer imported it, and the consumer need not have imported it."""
    (tmp_path / "common.py").write_text(COMMON)
    (tmp_path / "others.py").write_text(
        "import sys\nfrom common import *\nfrom common import STOP as HALT\nsys.argv[1]\n"
    )
    producer = f"{imports}\nfrom common import jobs, STOP\nsay(sys.argv[1])\njobs.put('job')\njobs.put(STOP)"
    start(producer, "an argument", script="producer").ends(says=("an argument",))
    start(CONSUMER, script="consumer").ends(says=("job", "stopped"))


def test_receiving_script_sentinel_does_not_run_script(group: Group, start: Programs, tmp_path: Path) -> None:
    """A process that has not imported the script could never recognize the sentinel, and is told its origin."""
    (tmp_path / "common.py").write_text(COMMON)
    start("from common import jobs\nOWN = object()\njobs.put(OWN)\nsay('put')", script="producer").ends(says=("put",))
    consumer = """
        from common import *
        try:
            jobs.get()
        except threading.ItemUnreadable as error:
            say("producer.OWN" in str(error), "producer" in sys.modules)
    """
    start(consumer, script="consumer").ends(says=("True False",))


@pytest.mark.parametrize("put", ["Task('a')", "(Task('a'), Task.Part('b'), Task.done)"])
def test_main_class_matches_class_of_imported_script(group: Group, start: Programs, put: str) -> None:
    """`python tasks.py` calls it `__main__.Task` and an importer `tasks.Task`. They match in both directions."""
    putter = TASKS.format(main=f"todo.put({put})")
    worker = """
        import tasks
        got = tasks.todo.get()
        first = got[0] if type(got) is tuple else got
        say(type(first) is tasks.Task, first.done())
    """
    start(putter, script="tasks").ends()
    start(worker, script="worker").ends(says=("True a is done",))
    start(f"import tasks\nfrom tasks import Task\ntasks.todo.put({put})", script="other").ends()
    getter = "got = todo.get(); say(type(got[0] if type(got) is tuple else got) is Task, 'tasks' in sys.modules)"
    start(TASKS.format(main=getter), script="tasks").ends(says=("True False",))


def test_script_inside_package_matches_its_module(group: Group, start: Programs, tmp_path: Path) -> None:
    """The file is what counts, not the name: `python app/tasks.py` matches `import app.tasks`."""
    script = tmp_path / "app" / "tasks.py"
    script.parent.mkdir()
    script.write_text(PRELUDE + textwrap.dedent(TASKS.format(main="todo.put(Task('a'))")))
    start.run([str(script)]).ends()
    start("from app import tasks\nsay(type(tasks.todo.get()) is tasks.Task)", script="worker").ends(says=("True",))


def test_same_named_class_of_other_script_is_refused(group: Group, start: Programs) -> None:
    """The item would have the fields of one class and the methods of another. The error names the expected file."""
    start(TASKS.format(main="todo.put(Task('a'))"), script="tasks").ends()
    getter = """
        class Task: pass
        try:
            queue.Queue(name="todo").get()
        except threading.ItemUnreadable as error:
            say(f"Task is defined in {os.path.dirname(__file__)}/tasks.py" in str(error), len(error.payload) > 20)
    """
    start(getter, script="getter").ends(says=("True True",))


def test_interactive_program_reads_its_own_classes(group: Group, start: Programs) -> None:
    """It has no file. Neither has a second interactive program, whose classes keep working as before."""
    lines = "import dthreading.queue as q\nclass Task: pass\nt = q.Queue(name='t')\n"
    start.run(["-c", f"{lines}t.put(Task())\nt.put(Task())\nassert type(t.get()) is Task"]).ends()
    start.run(["-c", f"{lines}assert type(t.get()) is Task"]).ends()


def test_parent_and_children_exchange_main_classes(group: Group, start: Programs) -> None:
    """Spawned children call the script `__mp_main__`."""
    program = """
        import multiprocessing
        class Task(str): pass
        there, back = queue.Queue(name="there"), queue.Queue(name="back")
        def child():
            task = there.get()
            back.put((type(task) is Task, Task("b")))
        if __name__ == "__main__":
            there.put(Task("a"))
            process = multiprocessing.get_context("spawn").Process(target=child)
            process.start()
            was, task = back.get()
            say(was, type(task) is Task, task)
            process.join()
    """
    start(program, script="parent").ends(says=("True True b",))


def test_item_of_a_renamed_class_says_that_the_script_lacks_it_and_how_to_read_it(
    group: Group, start: Programs
) -> None:
    start("class Jbo: pass\nqueue.Queue(name='todo').put_many([Jbo(), Jbo()])", script="app").ends()
    corrected = """
        class Job: pass
        todo = queue.Queue(name="todo")
        try:
            todo.get()
        except threading.ItemUnreadable as error:
            say("here that script lacks the name" in str(error), "has not imported" in str(error))
        Jbo = Job
        say(type(todo.get()).__name__)
    """
    start(corrected, script="app").ends(says=("True False", "Job"))
