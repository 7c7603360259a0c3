# SPDX-License-Identifier: Apache-2.0
"""Queries to replicas. Each is asked separately, so an answer is that replica's own state, without a quorum.

That works also when the group is down, which is when one wants to look.
"""

from __future__ import annotations

import argparse
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from dthreading._client.discovery import admin_client, embedded, resolve
from dthreading._client.settings import config
from dthreading._client.settings.config import Settings
from dthreading.commands.failures import CommandFailed
from dthreading.commands.printing import print_error
from dthreading.errors import DThreadingError, GroupUnreachable

__all__ = [
    "NoAnswer", "ask_all", "ask_one", "best_answer", "configured_servers", "failures_in", "is_same",
    "most_current_first", "replicas_with_overview", "settings_of", "warn_if_stale",
]  # fmt: skip

_NOT_RUNNING: Final = (
    "the embedded local group does not run now: the next program that needs it starts it"
    " (DTHREADING_SERVERS or --servers names replicas elsewhere)"
)


class NoAnswer(CommandFailed):
    """A replica could not be asked. `is_denied`: a secret, right or certificate is wrong, so waiting does not help."""

    def __init__(self, server: str, reason: str, *, is_denied: bool = False) -> None:
        # A denial is worded apart: "did not answer" sends people to check the network.
        super().__init__(f"no access to {server}: {reason}" if is_denied else f"{server} did not answer: {reason}")
        self.reason = reason
        self.is_denied = is_denied

    @classmethod
    def of(cls, server: str, error: Exception) -> NoAnswer:
        """For an error of the connection."""
        reason = getattr(error, "strerror", None) or str(error) or type(error).__name__
        return cls(server, reason, is_denied=isinstance(error, admin_client.FINAL))


def settings_of(arguments: argparse.Namespace) -> Settings:
    """The settings, with what was given on the command line."""
    config.configure(
        servers=arguments.servers,
        secret=arguments.secret_file,
        tls_cert=arguments.tls_cert,
        tls_key=arguments.tls_key,
        tls_ca=arguments.tls_ca,
    )
    return config.current()


def configured_servers(settings: Settings) -> tuple[str, ...]:
    """The replicas that the settings name, one by one; or the embedded group's."""
    return tuple(resolve.each(settings.servers or (embedded.server_name(),)))


def ask_all(settings: Settings) -> list[dict[str, Any]]:
    """The status of each member, then of each configured server that is not one; `member` tells them apart. Where there
    is no answer, `error` says why, and `refused` whether access was denied.

    Configured servers may belong to several groups. The members are then those of one that has a leader, of which most
    answer, and that is the largest.
    """
    answers = _ask_each(settings, configured_servers(settings))
    groups: dict[str, list[dict[str, Any]]] = {}
    for answer in answers:
        if answer.get("cluster"):
            groups.setdefault(answer["cluster"], []).append(answer)
    if not groups:
        return answers
    group = max(groups.values(), key=_weight)
    addresses = max(group, key=lambda answer: answer["epoch"])["servers"]
    members = {address: _find(address, answers) for address in addresses}
    absent = tuple(address for address, answer in members.items() if answer is None)
    members |= zip(absent, _ask_each(settings, absent), strict=True)
    others = [answer for answer in answers if not any(answer is member for member in members.values())]
    # Members that did not answer are listed under the group's address for them, too.
    seen = [
        {**answer, "member": True} | ({"address": address} if "error" in answer else {})
        for address, answer in members.items()
        if answer is not None
    ]
    return seen + [{**answer, "member": False} for answer in others]


def _weight(answers: list[dict[str, Any]]) -> tuple[bool, int, int]:
    """Ranks a group by its answers; the highest is taken for the one that was meant."""
    return any(answer["leader"] for answer in answers), len(answers), len(answers[0]["servers"])


def _find(member: str, answers: list[dict[str, Any]]) -> dict[str, Any] | None:
    """The status of the member at that address, under whichever name it was asked."""
    for answer in answers:
        if answer["address"] == member and "error" not in answer:
            return answer
    return next((answer for answer in answers if "error" in answer and is_same(answer["address"], member)), None)


def is_same(server: str, member: str) -> bool:
    """Whether two addresses resolve to the same endpoint: `localhost:7450` is `127.0.0.1:7450`."""
    if server == member:
        return True
    try:
        places = {endpoint.address for endpoint in resolve.endpoints(server)}
        return any(endpoint.address in places for endpoint in resolve.endpoints(member))
    except (GroupUnreachable, ValueError):  # the latter: a port that is not a number
        return False


def _ask_each(settings: Settings, servers: tuple[str, ...]) -> list[dict[str, Any]]:
    """Asks all servers for their status, in parallel."""

    def status_of(server: str) -> dict[str, Any]:
        try:
            return {**ask_one(settings, server, "status"), "asked": server}
        except NoAnswer as error:
            return {"address": server, "asked": server, "error": error.reason, "refused": error.is_denied}

    with ThreadPoolExecutor(len(servers) or 1) as pool:
        return list(pool.map(status_of, servers))


def ask_one(settings: Settings, server: str, query_name: str, *about: object) -> Any:
    """The answer of one replica.

    Raises:
        NoAnswer: it cannot be reached, denies access, or answers with a string, which is a reason.

    """
    try:
        answer = admin_client.ask_server(settings, server, query_name, about)
    except (OSError, DThreadingError) as error:
        absent = isinstance(error, FileNotFoundError | ConnectionRefusedError)
        if absent and settings.embedded and server == embedded.server_name():
            raise NoAnswer(server, _NOT_RUNNING) from None
        raise NoAnswer.of(server, error) from None
    if isinstance(answer, str):
        raise NoAnswer(server, answer)
    return answer


def best_answer(settings: Settings, query_name: str, *about: object) -> tuple[dict[str, Any], list[dict[str, Any]]]:
    """The status of the most up-to-date replica, and its answer to a query that lists things."""
    statuses = ask_all(settings)
    for answer in most_current_first(statuses):
        try:
            listed = ask_one(settings, answer["asked"], query_name, *about)
        except NoAnswer as error:
            print_error(str(NoAnswer(answer["address"], error.reason, is_denied=error.is_denied)))
            continue
        warn_if_stale(answer)
        return answer, listed
    for failure in failures_in(statuses):
        print_error(failure)
    if all("error" in answer and not answer["refused"] for answer in statuses):
        raise CommandFailed("no replica answered")
    raise CommandFailed


def most_current_first(statuses: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """The replicas that answered, the most up-to-date first: the leader, then by how much they have applied."""
    answers = [answer for answer in statuses if "error" not in answer]
    return sorted(answers, key=lambda answer: (answer.get("role") == "leader", answer.get("applied", 0)), reverse=True)


def replicas_with_overview(settings: Settings) -> list[dict[str, Any]]:
    """The statuses of the replicas that can give an overview, the most up-to-date first; at least one."""
    statuses = ask_all(settings)
    answers = most_current_first(statuses)
    if not answers:
        raise CommandFailed("; ".join(dict.fromkeys(failures_in(statuses))))
    able = [answer for answer in answers if answer["cluster"]]
    if not able:
        raise CommandFailed("the replicas that answer are in no group yet: see `dthreading status`")
    return able


def warn_if_stale(answer: dict[str, Any]) -> None:
    """Warns that the answer of a replica without a leader may be out of date."""
    if answer.get("leader") is None:
        print_error(f"{answer['address']} hears no leader: this is what it knew last, and may be out of date")


def failures_in(statuses: list[dict[str, Any]]) -> Iterator[str]:
    """A message for each replica that did not answer `ask_all`."""
    for answer in statuses:
        if "error" in answer:
            yield str(NoAnswer(answer["address"], answer["error"], is_denied=answer["refused"]))
