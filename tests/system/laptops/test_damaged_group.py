# SPDX-License-Identifier: Apache-2.0
"""A program learns at once that its embedded group is damaged, and does not keep starting replicas."""

import shutil

import pytest

from tests.system.laptops.laptop import kill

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
