# SPDX-License-Identifier: Apache-2.0
"""A program learns at once that its embedded group is damaged, and does not keep starting replicas."""

import shutil
import subprocess

import pytest

from tests.system.laptops.laptop import TIMEOUT_S, is_running, kill
from tests.system.programs import until

STORE = """
    values = dthreading.Dict(name="values")
    for number in range(10):
        values[number] = f"value-{number}"
"""

RETRY = """
    import asyncio, pathlib, dthreading.asyncio

    async def size():
        return await dthreading.asyncio.Dict(name="values").size()

    for call in [lambda: len(dthreading.Dict(name="values")), lambda: asyncio.run(size())] * 5:
        try:
            print(call())
        except dthreading.GroupUnreachable as error:
            print(error)
    print("waiting")
    while not pathlib.Path("repaired").exists():
        time.sleep(0.01)
    print("size", len(dthreading.Dict(name="values")))
"""

NOTES = """
    from dthreading.objects import named, replicated

    @replicated
    class Notes:
        def __init__(self):
            self.notes = []

        def add(self, note):
            self.notes.append(note)

        def encoding(self):
            import os

            return os.getenv("PYTHONIOENCODING")

    notes = named("notes", Notes)
    for number in range(5):
        notes.add(f"note-{number}")
    print(notes.encoding())
"""

COUNT = "print(len(dthreading.Dict(name='values')))"
LOG = "replica/log-0000000001"


@pytest.fixture
def killed(laptop):
    """A laptop whose group has ten values, and was killed. So its socket is left."""
    laptop.run(STORE)
    kill(laptop.replica())
    return laptop


@pytest.mark.parametrize(("name", "said"), [("replica/identity", "identity"), (LOG, "log-0000000001")])
def test_damage_is_raised_after_one_start_until_it_is_repaired(killed, name, said):
    path = killed.state / name
    whole = path.read_bytes()
    path.write_bytes(whole[: 30 if said == "identity" else 1024])
    program = killed.start(killed.write(RETRY), PYTHONIOENCODING="utf-8")  # the errors name the home folder
    program.wait_for("waiting")
    errors = program.output.splitlines()[:-1]
    assert len(errors) == 10
    assert all("is damaged" in error and said in error for error in errors), errors
    assert (killed.state / "log").read_text(encoding="utf-8").count("dthreading-server: ") == 1
    path.write_bytes(whole)
    (killed.project / "repaired").touch()
    assert program.finish().endswith("size 10")


def test_copy_whose_log_is_older_than_its_mark_starts_and_warns_the_program(killed, tmp_path):
    shutil.copy(killed.state / LOG, tmp_path / "earlier")
    killed.run("dthreading.Dict(name='values')['later'] = 1")
    kill(killed.replica())
    shutil.copy(tmp_path / "earlier", killed.state / LOG)
    (killed.state / "replica/journal").unlink(missing_ok=True)
    warning, size = killed.run(COUNT).splitlines()
    assert "was copied while its replica ran" in warning
    assert size == "10"
    assert killed.run(COUNT) == "10"


def test_copy_that_was_made_while_the_idle_replica_exited_starts(laptop, tmp_path):
    laptop.run("dthreading.queue.Queue(name='jobs').put(1)")
    replica = laptop.replica()
    shutil.copy(laptop.state / LOG, tmp_path / "earlier")
    laptop.run("jobs = dthreading.queue.Queue(name='jobs'); jobs.get(); jobs.task_done()")
    until(lambda: not is_running(replica))
    shutil.copy(tmp_path / "earlier", laptop.state / LOG)
    warning, size = laptop.run("print(dthreading.queue.Queue(name='jobs').qsize())").splitlines()
    assert "was copied while its replica ran" in warning
    assert size == "1"


def test_cure_names_object_whose_later_changes_are_lost(laptop):
    laptop.run(NOTES)
    kill(laptop.replica())
    log = laptop.state / LOG
    log.write_bytes(log.read_bytes().replace(b"note-1", b"NOTE-1"))
    (laptop.state / "replica/journal").unlink(missing_ok=True)
    read = laptop.write(f"sys.stderr.reconfigure(encoding='utf-8')\n{COUNT}")
    _, line, _ = laptop.start(read).finish(code=1).splitlines()[-1].split("`")
    cure = subprocess.run(line, shell=True, env=laptop.environment, timeout=TIMEOUT_S, check=True, capture_output=True)
    assert b"lost as well: all later changes of 'notes'" in cure.stdout


def test_methods_keep_the_encoding_of_the_program_that_started_the_replica(laptop):
    assert laptop.run(NOTES, PYTHONIOENCODING="latin-1") == "latin-1"
