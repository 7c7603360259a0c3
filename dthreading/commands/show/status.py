# SPDX-License-Identifier: Apache-2.0
"""`dthreading status`: the replicas, one a line."""

from __future__ import annotations

import argparse
import time
from typing import Any, Final

from dthreading._client.discovery import resolve
from dthreading.commands.printing import escaped, print_error, print_json, print_table, say
from dthreading.commands.queries import ask_all, settings_of
from dthreading.commands.show.diagnosis import ids_of, is_stray, problems, upgrade_warning, zone_warning

__all__ = ["add_parser"]

STATUS_COLUMNS: Final = (
    "replica", "address", "group", "role", "behind", "sessions", "objects", "waiting", "disk", "free"
)  # fmt: skip
"""What a person looks at, and a terminal has room for. `--json` has the rest."""


def add_parser(commands: Any, common: argparse.ArgumentParser) -> None:
    """Registers the subcommand."""
    replicas = commands.add_parser("status", parents=[common], help="show the replicas and their problems")
    replicas.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    """Prints each replica's status, then the problems. Exit code 1 if there are any."""
    settings = settings_of(arguments)
    answers = _with_lag(ask_all(settings))
    errors = list(problems(answers, tuple(resolve.each(settings.servers)), time.time()))
    if arguments.json:
        print_json({"replicas": answers, "worries": errors})
        return 1 if errors else 0
    columns = STATUS_COLUMNS + _optional_columns(answers)
    ids = ids_of(answers)
    print_table(columns, (_status_row(answer, columns, ids) for answer in answers))
    database_leaders = [answer for answer in answers if answer.get("role") == "leader" and "database" in answer]
    for answer in database_leaders:
        waits = "wait for a standby" if answer["database_synchronous"] else "wait for no standby"
        say(escaped(f"the log is in the database {answer['database']}, whose commits {waits}"))
    for answer in answers:
        if revoked := answer.get("revoked"):
            say(escaped(f"{answer['address']} has revoked {', '.join(revoked)}"))
    for error in errors:
        print_error(error)
    for warning in filter(None, (upgrade_warning(answers), zone_warning(answers))):
        print_error(warning)
    for forced in dict.fromkeys(answer["forced"] for answer in answers if answer.get("forced")):
        print_error(escaped(f"within the last hour, {forced}"))
    return 1 if errors else 0


def _optional_columns(answers: list[dict[str, Any]]) -> tuple[str, ...]:
    """Optional columns: zones if any are named, and versions if they differ, as in an upgrade."""
    zones = ("zone",) if any(answer.get("zone") for answer in answers) else ()
    versions = {answer["version"] for answer in answers if "error" not in answer}
    return zones + (("version",) if len(versions) > 1 else ())


def _with_lag(answers: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Adds to each answer how many entries it is behind the most advanced replica of its group."""
    newest: dict[str, int] = {}
    for answer in answers:
        if "applied" in answer:
            newest[answer["cluster"]] = max(newest.get(answer["cluster"], 0), answer["chosen"])
    return [
        {**answer, "behind": newest[answer["cluster"]] - answer["applied"]} if "applied" in answer else answer
        for answer in answers
    ]


def _status_row(answer: dict[str, Any], columns: tuple[str, ...], ids: dict[str, int]) -> tuple[str, ...]:
    role = "no member" if is_stray(answer) else "no access" if answer.get("refused") else "unreachable"
    if "error" in answer:
        return (str(ids.get(answer["address"], "-")), answer["address"], "-", role, *("-" for _ in columns[4:]))
    disk = "none" if not answer.get("durable", True) else _size(answer.get("disk_bytes", 0))
    shown = {
        **answer,
        "group": answer["cluster"] or "-",
        "role": role if is_stray(answer) else answer["role"],
        "disk": "database" if "database" in answer else disk,
        "free": "-" if answer.get("disk_free") is None else _size(answer["disk_free"]),
        "zone": answer.get("zone") or "-",
    }
    return tuple(str(shown.get(column, "-")) for column in columns)


def _size(count: int) -> str:
    amount, unit = float(count), "B"
    for larger in ("kB", "MB", "GB"):
        if amount < 1000:
            break
        amount, unit = amount / 1000, larger
    return f"{amount:.0f} {unit}" if unit == "B" else f"{amount:.1f} {unit}"
