# SPDX-License-Identifier: Apache-2.0
"""Reads and writes recorded.json: the simulation that caught each mutant in the last search, if any did.

`make test-mutants` replays it. After a change to the simulator, a recorded seed may give a different simulation that
misses the mutant: search again with `python -m tests.faults.mutants --record`, for all mutants or the named ones.
"""

import json
from pathlib import Path
from typing import Any, Final, NamedTuple

RECORDED: Final = Path(__file__).resolve().parent / "recorded.json"


class SimulationRun(NamedTuple):
    """A simulation run and its result, as trial.py prints it."""

    simulation: str
    seed: int
    check: str | None
    cpu_s: float

    @property
    def name(self) -> str:
        """The name by which trial.py accepts this run."""
        return f"{self.simulation}:{self.seed}"


class Recorded(NamedTuple):
    """The recorded result for one mutant."""

    tried: int
    """The number of runs up to and including the first failure, or of all runs if none failed."""
    simulation: SimulationRun | None
    """The cheapest failing run that was found, or None if the mutant escapes."""


def read() -> dict[str, Recorded]:
    """Return the records by mutant name."""
    if not RECORDED.exists():
        return {}
    records: dict[str, dict[str, Any]] = json.loads(RECORDED.read_text(encoding="utf-8"))
    return {
        name: Recorded(record["tried"], SimulationRun(**record["run"]) if record["run"] else None)
        for name, record in records.items()
    }


def write(recorded: dict[str, Recorded]) -> None:
    """Write one line per mutant, sorted by name, so that diffs are readable."""
    lines = []
    for name, record in sorted(recorded.items()):
        simulation = record.simulation._asdict() if record.simulation is not None else None
        lines.append(
            f"{json.dumps(name)}: {json.dumps({'tried': record.tried, 'run': simulation}, ensure_ascii=False)}"
        )
    RECORDED.write_text("{\n" + ",\n".join(lines) + "\n}\n", encoding="utf-8")
