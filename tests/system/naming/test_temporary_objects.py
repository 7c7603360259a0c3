# SPDX-License-Identifier: Apache-2.0
"""Named objects from one run to the next on the embedded group: temporary ones, and the limits of permanent ones."""

from collections.abc import Iterator

import pytest

from tests.system.programs import until
from tests.system.project_layouts import Layout

PIPELINE = """
    def main():
        jobs = queue.Queue(name="jobs", temporary=True)
        seen = threading.Dict(name=threading.TemporaryName("seen"))
        say(jobs.qsize(), len(seen))
        jobs.put("left over")
        seen["page"] = 1
        jobs.shutdown()
        say("done")
        told()
    main()
"""


@pytest.fixture(scope="module")
def here() -> Iterator[Layout]:
    with Layout() as layout:
        layout.move()
        yield layout


def test_pipeline_starts_afresh_beside_a_monitor_and_another_program(here: Layout) -> None:
    here.write({
        "pipeline.py": PIPELINE,
        "monitor.py": "say(queue.Queue(name='jobs').qsize())",
        "other.py": "with threading.Lock(name='other'):\n    say('holds')\n    told()",
    })  # fmt: skip
    here.run("other.py").hears("holds")
    for _ in range(2):
        pipeline = here.run("pipeline.py")
        pipeline.hears("0 0", "done")
        here.run("monitor.py").ends(says=("1",))
        pipeline.tell()
        pipeline.ends()


def test_earlier_process_finds_results_by_their_name_alone(here: Layout) -> None:
    here.write({
        "worker.py": "queue.Queue(name='results', temporary=True).put(1)",
        "reader.py": "say('begun')\ntold()\nsay(queue.Queue(name='results').qsize())",
    })  # fmt: skip
    reader = here.run("reader.py")
    reader.hears("begun")
    here.run("worker.py").ends()
    until(lambda: '"finished"' in here.ask("locks", "--json", "results"))
    reader.tell()
    reader.ends(says=("1",))
    later = here.run("reader.py")
    later.tell()
    later.ends(says=("begun", "0"))


def test_overridden_limit_is_logged_once_and_a_left_out_one_never(here: Layout) -> None:
    here.write({
        "resize.py": "threading.Semaphore(2, name='api').resize(0)",
        "watch.py": "say(threading.Semaphore(name='api')._value)",
        "use.py": "for _ in range(3):\n    say(threading.Semaphore(2, name='api')._value)",
    })  # fmt: skip
    here.run("resize.py").ends()
    here.run("watch.py").ends(says=("0",))
    using = here.run("use.py")
    using.ends(says=("0",) * 3, complains=None)
    assert using.complaints() == "the Semaphore 'api' was resized to 0, which overrides this program's value=2\n"


def test_temporary_opener_is_refused_and_leaves_permanent_data(here: Layout) -> None:
    here.write({
        "fill.py": "queue.Queue(name='night').put(1)\nthreading.List(name='log').append(1)",
        "look.py": "for size in queue.Queue(name='night', temporary=True).qsize, "
                   "threading.List(name='log', temporary=True).__len__:\n"
                   "    try: size()\n"
                   "    except threading.ObjectMismatch as error: say('is permanent' in str(error))",
        "count.py": "say(queue.Queue(name='night').qsize(), len(threading.List(name='log')))",
    })  # fmt: skip
    here.run("fill.py").ends()
    here.run("look.py").ends(says=("True", "True"))
    here.run("count.py").ends(says=("1 1",))


def test_only_a_process_of_the_former_run_is_warned_of_a_reset(here: Layout) -> None:
    here.write({
        "state.py": "seen = threading.List()",
        "submit.py": "import state\nstate.seen.append(1)",
        "service.py": "import state\nsay('begun')\ntold()\nsay(len(state.seen), len(state.seen))",
    })  # fmt: skip
    service = here.run("service.py")
    service.hears("begun")
    for _ in range(2):
        here.run("submit.py").ends(complains="List 'state.seen' (1)")
    service.tell()
    service.ends(says=("1 1",), complains=None)
    assert service.complaints().count("was discarded after this process began") == 1


def test_warning_at_exit_does_not_follow_the_error_of_a_file_that_was_executed_again(here: Layout) -> None:
    here.write({
        "words.py": "counts = threading.Dict()\ncounts.increment('be')",
        "console.py": "import runpy\nfor _ in range(2): runpy.run_path('words.py', run_name='__main__')",
    })  # fmt: skip
    console = here.run("console.py")
    console.ends(1, complains="AmbiguousName")
    assert "private=True" in console.complaints().splitlines()[-1]
