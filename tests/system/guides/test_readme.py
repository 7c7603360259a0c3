# SPDX-License-Identifier: Apache-2.0
"""The README's programs work as written. `tests/system/machines` runs its commands for several hosts."""

import pytest

from tests.system.guides.reader import Reader, blocks
from tests.system.programs import until

PAGE = "../README.md"
pytestmark = pytest.mark.deep


def test_readme_runs_from_start_to_end(reader: Reader) -> None:
    reader.follow(up_to="stock.txt")
    (swap,) = blocks(PAGE, "diff")
    before, after = (line[1:] for line in swap.splitlines())
    assert before in reader.read("sell.py").splitlines()
    (reader.folder / "sell.py").write_text(reader.read("sell.py").replace(before, after), encoding="utf-8")

    first, second, kill = (reader.take_command(words) for words in ("first.py", "first.py", "kill -9"))
    reader.run("export PYTHONUNBUFFERED=1")  # a terminal shows each line at once
    reader.replacements["4101"] = reader.run(f"{{ {first.line}\n}} >first.log; echo $!")
    reader.wait_for("first.log", reader.replaced(first.output))
    reader.replacements["4107"] = reader.run(f"{{ {second.line}\n}} >second.log; echo $!")
    until(lambda: "in Lock.acquire" in reader.run("dthreading why report"))
    assert reader.read("second.log") == ""
    reader.run(kill.line)
    reader.wait_for("second.log", reader.replaced(kill.output))

    for command in ("dthreading secret", "dthreading-server", "dthreading use"):
        reader.take_command(command)
    reader.follow()
    assert "Traceback" not in reader.errors()
