# SPDX-License-Identifier: Apache-2.0
"""Every step of docs/tutorial.md works as written, and prints what the page shows."""

import pytest

from tests.system.guides.reader import Reader
from tests.system.programs import until

PAGE = "tutorial.md"
pytestmark = pytest.mark.deep


def column(table: str, heading: str) -> list[str]:
    headings, *rows = (line.split() for line in table.splitlines())
    return [row[headings.index(heading)] for row in rows]


def test_tutorial_runs_from_start_to_end(reader: Reader) -> None:
    for port in (7451, 7452, 7453):
        reader.replace_port(port)

    def roles() -> list[str]:
        return column(reader.run("dthreading status 2>/dev/null", check=False), "ROLE")

    reader.run(reader.take_command("until dthreading status").line)
    status = reader.take_command("dthreading status")
    until(lambda: sorted(roles()) == sorted(column(status.output, "ROLE")))
    assert reader.run(status.line, check=False).splitlines()[0].split() == status.output.splitlines()[0].split()

    leader = column(status.output, "ROLE").index("leader")
    victim = roles().index("leader")
    reader.replacements[f"leader=$replica{leader + 1}"] = f"leader=$replica{victim + 1}"
    reader.follow(up_to="kill $(jobs")
    assert roles()[victim] == "unreachable"

    reader.follow()
    assert "Traceback" not in reader.errors()
