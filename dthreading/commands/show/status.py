# SPDX-License-Identifier: Apache-2.0
"""`dthreading status`: lists the replicas, one per line, and then the group's problems."""

import argparse
import contextlib
import time
from typing import Final

from dthreading._client.discovery import resolve
from dthreading.commands.common import FAILED, Subcommands
from dthreading.commands.output import escaped, print_error, print_json, print_table, say
from dthreading.commands.queries import ask_all, configure_client, has_answered
from dthreading.commands.show.diagnosis import is_stray, member_ids, problems, remarks, upgrade_warning, zone_warning
from dthreading.wire.admin.status import ReplicaStatus

STATUS_COLUMNS: Final = (
    "replica", "address", "group", "role", "behind", "sessions", "objects", "waiting", "disk", "free"
)  # fmt: skip
"""The most useful fields that fit a terminal. `--json` has all of them."""


def add_parser(commands: Subcommands, common: argparse.ArgumentParser) -> None:
    """Registers the subcommand."""
    parser = commands.add_parser("status", parents=[common], help="show the replicas and their problems")
    parser.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    """Prints each replica's status, and then the problems. Returns the exit code, which is 1 if there are problems."""
    settings = configure_client(arguments)
    answers = ask_all(settings)
    _add_lag(answers)
    configured = tuple(resolve.each(settings.servers))
    errors = list(problems(answers, configured, time.time()))
    harmless = list(remarks(answers, configured))
    with contextlib.suppress(BrokenPipeError):  # the exit code tells of problems even if the reader has gone
        if arguments.json:
            print_json({"replicas": answers, "worries": errors, "remarks": harmless})
        else:
            _print_replicas(answers)
            _print_problems(answers, [*errors, *harmless])
    return FAILED if errors else 0


def _print_replicas(answers: list[ReplicaStatus]) -> None:
    """Prints the table, and below it the group's database and the revoked credentials, if there are any."""
    columns: tuple[str, ...] = STATUS_COLUMNS
    if any(answer.get("zone") for answer in answers):
        columns += ("zone",)
    columns += ("version",)
    ids = member_ids(answers)
    print_table(columns, (_status_row(answer, columns, ids) for answer in answers))
    database_leaders = [answer for answer in answers if answer.get("role") == "leader" and "database" in answer]
    for answer in database_leaders:
        waits = "wait for a standby" if answer["database_synchronous"] else "wait for no standby"
        say(escaped(f"the log is in the database {answer['database']}, whose commits {waits}"))
    for answer in answers:
        if revoked := answer.get("revoked"):
            say(escaped(f"{answer['address']} has revoked {', '.join(revoked)}"))


def _print_problems(answers: list[ReplicaStatus], errors: list[str]) -> None:
    """Prints the problems, and then the warnings and recent uses of --force, which do not affect the exit code."""
    for error in errors:
        print_error(error)
    for warning in filter(None, (upgrade_warning(answers), zone_warning(answers))):
        print_error(warning)
    for answer in answers:
        if why := answer.get("snapshot_unproven"):
            print_error(escaped(f"{answer['address']} could not check whether its snapshot can be loaded: {why}"))
    for forced in dict.fromkeys(answer["forced"] for answer in answers if answer.get("forced")):
        print_error(escaped(f"within the last hour, {forced}"))


def _add_lag(answers: list[ReplicaStatus]) -> None:
    """Adds to each answer how many entries it is behind the most advanced replica of its group."""
    in_group = [answer for answer in answers if "applied" in answer]
    for answer in in_group:
        newest = max(other["chosen"] for other in in_group if other["cluster"] == answer["cluster"])
        answer["behind"] = newest - answer["applied"]


def _status_row(answer: ReplicaStatus, columns: tuple[str, ...], ids: dict[str, int]) -> tuple[str, ...]:
    """One replica's row. Most columns show the status field of the same name. `ids` has the members' ids by address."""
    cells: dict[str, object] = dict(answer)
    cells["role"] = _role(answer)
    if not has_answered(answer):
        cells["replica"] = ids.get(answer["address"], "-")
    else:
        cells["group"] = answer["cluster"] or "-"
        cells["zone"] = answer.get("zone") or "-"
        cells["disk"] = _disk(answer)
        if (free := answer.get("disk_free")) is not None:
            cells["free"] = _format_bytes(free)
    return tuple(str(cells.get(column, "-")) for column in columns)


def _role(answer: ReplicaStatus) -> str:
    if is_stray(answer):
        return "no member"
    if answer.get("refused"):
        return "no access"
    if not has_answered(answer):
        return "unreachable"
    return answer["role"]


def _disk(answer: ReplicaStatus) -> str:
    if "database" in answer:
        return "database"
    if not answer.get("durable", True):
        return "none"
    return _format_bytes(answer.get("disk_bytes", 0))


def _format_bytes(count: int) -> str:
    if count < 1000:
        return f"{count} B"
    amount = count / 1000
    for unit in ("kB", "MB"):
        if amount < 1000:
            return f"{amount:.1f} {unit}"
        amount /= 1000
    return f"{amount:.1f} GB"
