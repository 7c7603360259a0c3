# SPDX-License-Identifier: Apache-2.0
"""Reads and writes recorded.json: the simulation that caught each mutant in the last search, if any did.

CI replays that simulation. After a change to the simulator, a recorded seed may give a different simulation that
misses the mutant: search again with `python -m tests.faults.mutants --record`, for all mutants or the named ones.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any, Final, NamedTuple

RECORDED: Final = Path(__file__).resolve().parent / "recorded.json"


class SimulationRun(NamedTuple):
    """One simulation that was run, and how it ended; as trial.py prints it."""

    simulation: str
    seed: int
    check: str | None
    cpu_s: float

    @property
    def name(self) -> str:
        """As trial.py is told of it."""
        return f"{self.simulation}:{self.seed}"


class Recorded(NamedTuple):
    """What is known of one bug."""

    tried: int
    """Worlds run until the first that failed, that one included; or all, when none did."""
    simulation: SimulationRun | None
    """The cheapest that failed of those that were looked at. None: the bug escapes."""


def read() -> dict[str, Recorded]:
    """By the names of the bugs."""
    if not RECORDED.exists():
        return {}
    records: dict[str, dict[str, Any]] = json.loads(RECORDED.read_text(encoding="utf-8"))
    return {
        name: Recorded(record["tried"], SimulationRun(**record["world"]) if record["world"] else None)
        for name, record in records.items()
    }


def write(recorded: dict[str, Recorded]) -> None:
    """One bug a line, in the order of their names, so that a change reads well."""
    lines = []
    for name, record in sorted(recorded.items()):
        simulation = record.simulation._asdict() if record.simulation is not None else None
        lines.append(
            f"{json.dumps(name)}: {json.dumps({'tried': record.tried, 'world': simulation}, ensure_ascii=False)}"
        )
    RECORDED.write_text("{\n" + ",\n".join(lines) + "\n}\n", encoding="utf-8")
