# SPDX-License-Identifier: Apache-2.0
"""The checks with which `dthreading up` refuses a command, or stops it before it does harm."""

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from pathlib import Path

from dthreading.errors import NotAuthenticated
from dthreading.wire.auth.keys import Keys, load_keys, make_keys
from replicas.daemon.settings.address import BadOptions
from replicas.installing.remote.hosts import in_parallel
from replicas.installing.remote.monitor import GroupStatus
from replicas.installing.remote.plan import Plan
from replicas.installing.remote.remote_host import RemoteHost
from replicas.installing.steps import StepFailed

__all__ = ["check_existing", "check_members", "check_ready", "check_secret_of", "ensure_secret"]


def check_ready(plan: Plan, hosts: list[RemoteHost], peers: Collection[str]) -> None:
    """Refuses hosts that cannot take a new replica, which has to reach the addresses in `peers`."""
    _check_secret(plan.secret_file)
    problems = in_parallel(lambda host: host.find_problems(peers), hosts)
    lines = []
    for host, host_problems in zip(hosts, problems, strict=True):
        lines += [f"  {host.name}: {problem}" for problem in host_problems]
    if lines:
        raise BadOptions("\n".join(["not every host is ready:", *lines]))


def check_existing(plan: Plan, hosts: list[RemoteHost]) -> None:
    """Refuses to change the secret or the address of an existing replica."""
    _check_secret(plan.secret_file)
    for host in hosts:
        check_secret_of(plan, host)
        if host.advertised != host.address:
            move = plan.command("replace", host.name, host.name)
            raise BadOptions(f"{host.name} is known at {host.advertised}: `{move}` moves it")


def check_secret_of(plan: Plan, host: RemoteHost) -> None:
    """Refuses to overwrite another secret: it may be the last copy of another group's."""
    path = plan.secret_file
    if "secret" not in host.facts.files:
        return
    is_same_secret = path.exists() and host.has_file("secret", path.read_bytes())
    if not is_same_secret:
        raise BadOptions(
            f"{path} is not the secret that {host.name} has in {host.facts.folder}/secret: copy that one to"
            " this machine, and name it with `secret-file`"
        )


def check_members(plan: Plan, hosts: list[RemoteHost], status: GroupStatus) -> None:
    """Raises StepFailed unless every member is on one of the `hosts`, and has its data."""
    by_address = {host.address: host for host in hosts}
    for member in status.members:
        host = by_address.get(member)
        if host is None:
            raise StepFailed(
                f"the member at {member} is not in {plan.file}: add it, or `{plan.command('replace', member)}`"
            )
        answer = status.answers.get(member)
        has_lost_disk = answer is not None and answer.get("disk_lost")
        if host.error or not host.facts.has_data or has_lost_disk:
            why = host.error or "its data is gone"
            raise StepFailed(f"{host.name}: {why}. `{plan.command('replace', host.name)}` replaces it")


def ensure_secret(path: Path) -> None:
    """Creates the local secret file if it is missing. Refuses one that replicas could not use."""
    with _refusing_errors(path):
        keys = make_keys(path)
    _check_no_grant(keys, path)


def _check_secret(path: Path) -> None:
    """Refuses a local secret file that replicas could not use. It may be missing."""
    with _refusing_errors(path):
        if not path.exists():
            return
        keys = load_keys(path)
    _check_no_grant(keys, path)


def _check_no_grant(keys: Keys, path: Path) -> None:
    if any(key.grant for key in keys.all):
        raise BadOptions(f"{path} holds a grant, which is for clients: replicas need the group's secret itself")


@contextmanager
def _refusing_errors(path: Path) -> Iterator[None]:
    """Turns the errors of reading or making the secret file into BadOptions."""
    try:
        yield
    except NotAuthenticated as error:
        raise BadOptions(str(error)) from None
    except OSError as error:
        raise BadOptions(f"the secret file {path} cannot be used: {error.strerror}") from None
