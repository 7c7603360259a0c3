# SPDX-License-Identifier: Apache-2.0
"""How the commands ask: each replica separately, so an answer is that replica's own state, without a quorum.

That works also when the group is down, which is when one wants to look.
"""

from __future__ import annotations

import argparse
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from dthreading import config
from dthreading.commands.failures import Failed
from dthreading.commands.printing import complain
from dthreading.config import Settings
from dthreading.connection import admin_client, embedded, resolve
from dthreading.errors import DThreadingError, GroupUnreachable

__all__ = [
    "Refusal", "ask_all", "ask_one", "best_answer", "configured_servers", "failure", "in_order", "is_same",
    "settings_of", "showing", "tell_silent", "warn_of_age", "why_not",
]  # fmt: skip


class Refusal(str):
    """An error that is not silence: a secret, a right or a certificate is wrong. Waiting does not help."""

    __slots__ = ()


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
    """The status of the members, as the group knows them, then that of every configured server that is none: `member`
    says which. Where there is no answer, `error` says why, and `refused` whether that is a `Refusal`.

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
    # Those that gave no answer, too, are called as the group calls them.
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
    """What the member of that address has answered, under whatever name it was asked."""
    for answer in answers:
        if answer["address"] == member and "error" not in answer:
            return answer
    return next((answer for answer in answers if "error" in answer and is_same(answer["address"], member)), None)


def is_same(server: str, member: str) -> bool:
    """Whether two names mean one place: `localhost:7450` is `127.0.0.1:7450`."""
    if server == member:
        return True
    try:
        places = {endpoint.address for endpoint in resolve.endpoints(server)}
        return any(endpoint.address in places for endpoint in resolve.endpoints(member))
    except (GroupUnreachable, ValueError):  # which is a port that is no number
        return False


def _ask_each(settings: Settings, servers: tuple[str, ...]) -> list[dict[str, Any]]:
    """Asks all servers for their status, in parallel."""
    if not servers:
        return []
    with ThreadPoolExecutor(len(servers)) as pool:
        answers = list(pool.map(lambda server: ask_one(settings, server, "status"), servers))
    return [
        {"address": server, "asked": server, "error": answer, "refused": isinstance(answer, Refusal)}
        if isinstance(answer, str)
        else {**answer, "asked": server}
        for server, answer in zip(servers, answers, strict=True)
    ]


def ask_one(settings: Settings, server: str, question: str, *about: object) -> Any:
    """The answer, or as a string the reason why there is none."""
    try:
        return admin_client.ask_server(settings, server, question, about)
    except (OSError, DThreadingError) as error:
        absent = isinstance(error, FileNotFoundError | ConnectionRefusedError)
        if absent and settings.embedded and server == embedded.server_name():
            return (
                "the embedded local group does not run now: the next program that needs it starts it"
                " (DTHREADING_SERVERS or --servers names replicas elsewhere)"
            )
        return why_not(error)


def why_not(error: Exception) -> str:
    """Why a replica could not be asked, for people."""
    why = getattr(error, "strerror", None) or str(error) or type(error).__name__
    return Refusal(why) if isinstance(error, admin_client.FINAL) else why


def failure(server: str, why: str) -> str:
    """The message for a failed question. A refusal is worded apart: "did not answer" sends people to
    check the network.
    """
    return f"no access to {server}: {why}" if isinstance(why, Refusal) else f"{server} did not answer: {why}"


def best_answer(settings: Settings, question: str, *about: object) -> tuple[dict[str, Any], list[dict[str, Any]]]:
    """The status of the most up-to-date replica, and its answer to a question that lists things."""
    everybody = ask_all(settings)
    for answer in in_order(everybody):
        listed = ask_one(settings, answer["asked"], question, *about)
        if not isinstance(listed, str):
            warn_of_age(answer)
            return answer, listed
        complain(failure(answer["address"], listed))
    tell_silent(everybody)
    if all("error" in answer and not answer["refused"] for answer in everybody):
        raise Failed("no replica answered")
    raise Failed


def in_order(everybody: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """The replicas that answered, the most up-to-date first: the leader, then by how much they have applied."""
    answers = [answer for answer in everybody if "error" not in answer]
    return sorted(answers, key=lambda answer: (answer.get("role") == "leader", answer.get("applied", 0)), reverse=True)


def showing(settings: Settings) -> list[dict[str, Any]]:
    """The statuses of the replicas that can give an overview, the most up-to-date first; at least one."""
    everybody = ask_all(settings)
    answers = in_order(everybody)
    if not answers:
        raise Failed("; ".join(dict.fromkeys(failure(answer["address"], answer["error"]) for answer in everybody)))
    able = [answer for answer in answers if answer.get("shows") and answer["cluster"]]
    if able:
        return able
    raise Failed("the replicas that answer are in no group yet, or have an older dthreading: see `dthreading status`")


def warn_of_age(answer: dict[str, Any]) -> None:
    """Warns that the answer of a replica without a leader may be out of date."""
    if answer.get("leader") is None:
        complain(f"{answer['address']} hears no leader: this is what it knew last, and may be out of date")


def tell_silent(everybody: list[dict[str, Any]]) -> None:
    """Says who did not answer, and why."""
    for answer in everybody:
        if "error" in answer:
            complain(failure(answer["address"], answer["error"]))
