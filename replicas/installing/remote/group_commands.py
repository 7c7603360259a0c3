# SPDX-License-Identifier: Apache-2.0
"""The commands of `dthreading up`, which order the changes to the hosts so that the group keeps serving."""

from __future__ import annotations

import shlex
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import chain
from typing import Any, Final, NamedTuple, TypeVar

from dthreading.errors import NotAuthenticated
from dthreading.wire.auth.keys import load_keys, make_keys
from replicas.daemon.settings.address import BadOptions
from replicas.daemon.settings.placement import GROUP_SIZES
from replicas.installing.remote import bundle
from replicas.installing.remote.plan import Plan
from replicas.installing.remote.remote_host import CommandResult, RemoteHost, json_in, say
from replicas.installing.steps import StepFailed

__all__ = ["Group"]

T = TypeVar("T")

TIMEOUT_S: Final = 180.0
"""How long replicas that run may take to answer, to find each other and to catch up: a large state is read slowly."""

ELECTION_S: Final = 30.0
"""How long members that are a majority may take to agree on a leader: several rounds of a long timeout."""

POLL_S: Final = 0.5

BEHIND_MAX: Final = 5000
"""A replica that lags by no more entries counts as caught up: replicas are never asked at the same moment."""

LOG_LINES: Final = 100
EXIT_LOG_LINES: Final = 5
"""How many lines of its log are shown when a replica has exited."""


class GroupStatus(NamedTuple):
    """The result of one `dthreading status`."""

    answers: dict[str, dict[str, Any]]
    """The statuses of the replicas that answered, by address."""
    problems: list[str]

    @property
    def members(self) -> dict[str, int]:
        """The members' ids by address; empty while there is no group."""
        formed = [answer for answer in self.answers.values() if answer.get("member") and answer["cluster"]]
        latest = max(formed, key=lambda answer: answer["epoch"], default={"servers": (), "ids": ()})
        return dict(zip(latest["servers"], latest["ids"], strict=True))

    @property
    def serving(self) -> set[str]:
        """The members that have a leader, and have caught up."""
        heard = {address for address, one in self.answers.items() if one["leader"] and one["behind"] <= BEHIND_MAX}
        return {address for address in heard if self.answers[address]["replica"] == self.members.get(address)}

    def is_electing(self, running: set[str]) -> bool:
        """Whether a majority of the members is among the `running`, but not all follow a leader that answers."""
        members = self.members
        voters = {
            address: one["leader"]
            for address, one in self.answers.items()
            if one["cluster"] and one["replica"] == members.get(address)
        }
        late = (running & members.keys()) - self.answers.keys()
        if len(voters) + len(late) <= len(members) // 2:
            return False
        return bool(late) or not {*voters.values()} <= {members[address] for address in voters}

    def is_healthy(self, members: list[str]) -> bool:
        """Whether these members all serve, reach each other, and agree on the membership."""
        return self.serving >= {*members} and all(
            {*answer["servers"]} == self.members.keys() and not any(at in members for _, at in answer.get("silent", ()))
            for answer in map(self.answers.__getitem__, members)
        )


def _spread_over_zones(spares: Sequence[RemoteHost], beside: Iterable[RemoteHost], count: int) -> list[RemoteHost]:
    """Chooses `count` spare hosts, each from the zone that has the fewest members by then."""
    zones = Counter(host.zone for host in beside)
    chosen: list[RemoteHost] = []
    for _ in range(min(count, len(spares))):
        chosen.append(min((host for host in spares if host not in chosen), key=lambda host: zones[host.zone]))
        zones[chosen[-1].zone] += 1
    return chosen


class Group:
    """The hosts of a plan. Each command returns its exit code.

    Raises:
        BadOptions: a command is refused.
        StepFailed: a host has failed.

    """

    def __init__(self, plan: Plan, hosts: list[RemoteHost]) -> None:
        self._plan, self._hosts = plan, hosts
        _in_parallel(RemoteHost.refresh, hosts)

    # --- commands

    def check(self) -> int:
        """Checks that each host has what its replica needs."""
        self._check_ready([host for host in self._hosts if host not in self._with_replica], self._addresses)
        say("Each host has what a replica needs.")
        return 0

    def prepare(self) -> int:
        """Does the slow part of `up`: checks the hosts, and copies the bundle."""
        self.check()
        self._copy(self._hosts)
        return 0

    def up(self, *, upgrade: bool = False) -> int:
        """Brings the group to what the plan says. Replicas of another version change only in an `upgrade`."""
        if self._with_replica:
            self._check_existing(self._with_replica)
            members = self._resume(upgrade=upgrade)
        elif upgrade:
            raise BadOptions(f"no host that answers has a replica: `dthreading up {self._plan.file}` makes them")
        else:
            members = self._form()
        self._until_healthy(members)
        members = self._grow(members)
        hosts = [host for host in self._at(members) if upgrade or host.facts.version == bundle.version()]
        self._restart([host for host in hosts if host.differs], members)
        for host in hosts:
            self._reset_bootstrap(host, members)
        if others := [host.name for host in self._at(members) if host not in hosts]:
            _warn(f"Left as they are, since they have another version than this machine: {', '.join(others)}.")
            _warn(f"`dthreading up {self._plan.file} upgrade` gives them this one, and what the file says.")
        return self._print_summary(members)

    def replace(self, name: str, successor: str) -> int:
        """Replaces that member with a new replica: on `successor`, else on a spare host, else on the same host."""
        view = self._view_after_election()
        members = view.members
        old = next((host for host in self._hosts if name in {host.name, host.address}), None)
        if old is None:
            address = name
        else:
            address = old.address if old.error else old.advertised
        if not view.serving:
            raise BadOptions(
                f"the group does not serve, so it cannot change: `dthreading up {self._plan.file}` starts it"
            )
        if address not in members:
            raise BadOptions(f"{name} is no member: those are at {', '.join(members)}")
        staying = [member for member in members if member != address]
        spares = [host for host in self._spares(members) if host is not old]
        new = self._named(successor) if successor else next(iter(_spread_over_zones(spares, self._at(staying), 1)), old)
        if new is None:
            raise BadOptions(f"{self._plan.file} has no spare host to take the place of {name}: add one")
        if new is not old and not new.error and new not in spares:
            raise BadOptions(f"{new.name} has a replica already")
        if new is old and len(view.serving - {address}) <= len(members) // 2:
            raise BadOptions(f"without {name} no majority serves: start the other members, or add a spare host")
        self._check_existing(self._at(view.serving - {address}))
        self._check_ready([new], view.serving - {address})
        self._check_secret_of(new)
        self._start_new([new], {"join": ",".join(staying or members), "replace": str(members[address])})
        self._change_members(members, [new], "replace", str(members[address]))
        if old is not None and old is not new and not old.error:
            old.retire()
        now = [*staying, new.address]
        self._until_healthy([member for member in now if member in view.serving or member == new.address])
        self._reset_bootstrap(new, now)
        return self._print_summary(now)

    def down(self) -> int:
        """Stops all replicas."""
        _in_parallel(RemoteHost.stop, self._reachable)
        if any(host.is_changed for host in self._hosts):
            say("The replicas are stopped; their data stays.")
        else:
            say("No replica was running: nothing was changed.")
        return self._report_errors(self._hosts)

    def status(self) -> int:
        """Prints a line for each host, then `dthreading status`."""
        for host in self._reachable:
            state = "runs" if host.facts.is_running else "is stopped"
            how = "by systemd" if host.facts.has_systemd else "without systemd"
            about = f"{state}, {how}: {host.facts.version} in {host.facts.folder}"
            if not host.facts.has_data:
                about = f"runs without its data in {host.facts.folder}" if host.facts.is_running else "has no replica"
            say(f"{host.name}: {about}")
        self._report_errors(self._hosts)
        running = [host.address for host in self._running]
        if not running:
            _warn("No replica runs.")
            return 1
        servers = ",".join(self._view(running).members or running)
        return min(_show(self._query_host.ask("status", "--servers", servers)), 1)

    def logs(self, name: str) -> int:
        """Prints the end of the log of that host, or of all."""
        hosts = [self._named(name)] if name else self._hosts
        for host in hosts:
            if not host.error and host.facts.version:
                say("\n".join(f"{host.name}: {line}" for line in host.log(LOG_LINES).splitlines()))
        return self._report_errors(hosts)

    def run(self, words: Sequence[str]) -> int:
        """Runs a `dthreading` command on a host whose replica runs."""
        if not self._running:
            self._report_errors(self._hosts)
            raise StepFailed("no replica runs")
        return _show(self._query_host.ask(*words))

    # --- stages of the commands

    def _form(self) -> list[str]:
        """Forms a new group. Every host has to answer: one that does not might have the data of an old group."""
        self._check_ready(self._hosts, self._addresses)
        first = _spread_over_zones(self._hosts, (), max(size for size in GROUP_SIZES if size <= self._plan.replicas))
        members = [host.address for host in self._hosts if host in first]
        self._start_new(self._at(members), {"cluster": ",".join(members)})
        return members

    def _resume(self, *, upgrade: bool) -> list[str]:
        """Starts the stopped members, and returns the membership that they report."""
        stopped = [host for host in self._with_replica if not host.facts.is_running]
        members = self._view(self._addresses).members if stopped else {}
        stopped = [host for host in stopped if host.address in members or not members]
        renewed = [host for host in stopped if upgrade or host.facts.version == bundle.version()]
        self._copy(renewed)
        for host in renewed:
            host.stop()
            host.configure(host.bootstrap)
        _in_parallel(RemoteHost.start, stopped)
        # A replica that was replaced while it was down exits by itself.
        view = self._until(self._addresses, lambda view: not self._silent(view), needed=self._at(members))
        if view.members:
            self._check_members(view)
            return list(view.members)
        forming = next((answer["servers"] for answer in view.answers.values() if answer["role"] == "forming"), None)
        if forming is None:
            raise StepFailed(f"no replica is in a group: `dthreading up {self._plan.file} logs` says why")
        late = [host for host in self._at(forming) if host not in self._with_replica]
        self._check_ready(late, forming)
        self._start_new(late, {"cluster": ",".join(forming)})
        return list(forming)

    def _grow(self, members: list[str]) -> list[str]:
        """Adds members until there are as many as the plan asks for."""
        missing = self._plan.replicas - len(members)
        if missing < 0:
            _warn(f"The group has {len(members)} members, more than asked for: `run members remove` takes one out.")
        if missing <= 0:
            return members
        new = _spread_over_zones(self._spares(members), self._at(members), missing)
        if len(new) < missing:
            self._report_errors(self._hosts)
            raise BadOptions(f"the group lacks {missing} of its members, and spare hosts that answer are {len(new)}")
        grown = [*members, *(host.address for host in new)]
        self._check_ready(new, grown)
        self._start_new(new, {"join": ",".join(members)})
        self._change_members(members, new, "add")
        self._until_healthy(grown)
        return grown

    def _restart(self, hosts: list[RemoteHost], members: list[str]) -> None:
        """A rolling restart, each while all members serve. The leader is last, so that it hands over only once."""
        if not hosts:
            return
        self._copy(hosts)
        answers = self._until_healthy(members).answers
        for host in sorted(hosts, key=lambda host: answers[host.address]["role"] == "leader"):
            host.stop()
            host.configure(host.bootstrap)
            host.start()
            self._until_healthy(members)

    def _start_new(self, hosts: list[RemoteHost], bootstrap: dict[str, str]) -> None:
        """Starts replicas with empty data directories."""
        self._copy(hosts)
        self._check_secret(make=True)
        _in_parallel(RemoteHost.retire, hosts)
        _in_parallel(lambda host: host.configure(bootstrap), hosts)
        _in_parallel(RemoteHost.start, hosts)

    def _change_members(self, members: Iterable[str], new: list[RemoteHost], *words: str) -> None:
        """Runs `dthreading members` with these words and the learners' addresses."""
        addresses = [host.address for host in new]
        self._until(addresses, lambda view: view.answers.keys() >= {*addresses}, needed=new)
        servers = ",".join([*members, *addresses])
        reply = self._query_host.ask("members", *words, *addresses, "--servers", servers)
        if reply.code:
            raise StepFailed(reply.text)

    def _reset_bootstrap(self, host: RemoteHost, members: list[str]) -> None:
        """Sets `join`: a member that loses its data must not form a group alone, or replace another again."""
        others = [member for member in members if member != host.address]
        if others and ("replace" in host.bootstrap or host.bootstrap.get("cluster") == host.address):
            host.configure({"join": ",".join(others)})

    def _copy(self, hosts: list[RemoteHost]) -> None:
        hosts = [host for host in hosts if not host.has_bundle]
        for host in hosts:  # build first: a missing library is refused before any host is changed
            bundle.archive(host.bundle)
        _in_parallel(RemoteHost.copy, hosts)

    def _print_summary(self, members: list[str]) -> int:
        if not any(host.is_changed for host in self._hosts):
            say("Nothing was changed.")
        servers = ",".join(members)
        code = _show(self._query_host.ask("status", "--servers", servers))
        self._report_errors(self._hosts)
        use = shlex.join(("dthreading", "use", servers, "--secret-file", str(self._plan.secret_file)))
        say(f"On each host that runs programs, with a copy of the secret:\n    {use}")
        return min(code, 1)

    # --- checks before anything is changed

    def _check_ready(self, hosts: list[RemoteHost], peers: Iterable[str]) -> None:
        """Refuses hosts that cannot take a new replica."""
        self._check_secret()
        found = _in_parallel(lambda host: [f"  {host.name}: {problem}" for problem in host.problems(peers)], hosts)
        if lines := list(chain.from_iterable(found)):
            raise BadOptions("\n".join(["not every host is ready:", *lines]))

    def _check_secret(self, *, make: bool = False) -> None:
        path = self._plan.secret_file
        try:
            if (make or path.exists()) and any(key.grant for key in (make_keys if make else load_keys)(path).all):
                raise BadOptions(f"{path} holds a grant, which is for clients: replicas need the group's secret itself")
        except NotAuthenticated as error:
            raise BadOptions(str(error)) from None
        except OSError as error:
            raise BadOptions(f"the secret file {path} cannot be used: {error.strerror}") from None

    def _check_existing(self, hosts: list[RemoteHost]) -> None:
        """Refuses to change the secret or the address of an existing replica."""
        self._check_secret()
        for host in hosts:
            self._check_secret_of(host)
            if (former := host.advertised) != host.address:
                raise BadOptions(f"{host.name} is known at {former}: `replace {host.name} {host.name}` moves it")

    def _check_secret_of(self, host: RemoteHost) -> None:
        """Refuses to overwrite another secret: it may be the last copy of another group's."""
        path = self._plan.secret_file
        if "secret" in host.facts.files and not (path.exists() and host.has("secret", path.read_bytes())):
            raise BadOptions(
                f"{path} is not the secret that {host.name} has in {host.facts.folder}/secret: copy that one to"
                " this machine, and name it with `secret-file`"
            )

    def _check_members(self, view: GroupStatus) -> None:
        """Every member has to be on a host of the plan, and have its data."""
        hosts, file = {host.address: host for host in self._hosts}, self._plan.file
        for member in view.members:
            host = hosts.get(member)
            if host is None:
                raise StepFailed(f"the member at {member} is not in {file}: add it, or `replace {member}`")
            if host.error or not host.facts.has_data or view.answers.get(member, {}).get("disk_lost"):
                why = host.error or "its data is gone"
                raise StepFailed(f"{host.name}: {why}. `dthreading up {file} replace {host.name}` replaces it")

    # --- selecting hosts, and asking the group

    @property
    def _addresses(self) -> list[str]:
        return [host.address for host in self._reachable]

    @property
    def _reachable(self) -> list[RemoteHost]:
        return [host for host in self._hosts if not host.error]

    @property
    def _running(self) -> list[RemoteHost]:
        return [host for host in self._reachable if host.facts.is_running]

    @property
    def _with_replica(self) -> list[RemoteHost]:
        return [host for host in self._reachable if host.facts.has_data or host.facts.is_running]

    @property
    def _query_host(self) -> RemoteHost:
        """The host from which the group is asked."""
        return max(self._reachable, key=lambda host: (bool(host.facts.version), host.facts.is_running))

    def _at(self, addresses: Iterable[str]) -> list[RemoteHost]:
        return [host for host in self._reachable if host.address in addresses]

    def _spares(self, members: Iterable[str]) -> list[RemoteHost]:
        return [host for host in self._reachable if host.address not in members and not host.facts.is_running]

    def _named(self, name: str) -> RemoteHost:
        for host in self._hosts:
            if host.name == name:
                return host
        raise BadOptions(f"{self._plan.file} has no host {name!r}, but {', '.join(host.name for host in self._hosts)}")

    def _silent(self, view: GroupStatus) -> list[RemoteHost]:
        return [host for host in self._running if host.address not in view.answers]

    def _view(self, addresses: Iterable[str]) -> GroupStatus:
        if not self._running:
            return GroupStatus({}, [])
        reply = self._query_host.ask("status", "--json", "--servers", ",".join(addresses))
        if (found := json_in(reply.output)) is None:
            raise StepFailed(f"{self._query_host.name} cannot ask the group: {reply.text}")
        return GroupStatus({one["address"]: one for one in found["replicas"] if "error" not in one}, found["worries"])

    def _views(self, addresses: list[str], timeout_s: float) -> Iterator[GroupStatus]:
        """Polls those addresses until the time is up; at least once."""
        deadline = time.monotonic() + timeout_s
        yield self._view(addresses)
        while time.monotonic() < deadline:
            time.sleep(POLL_S)
            yield self._view(addresses)

    def _view_after_election(self) -> GroupStatus:
        """The first view in which no election is under way, or else the last one."""
        running = {host.address for host in self._running}
        for view in self._views(self._addresses, ELECTION_S):
            if not view.is_electing(running):
                break
        return view

    def _until_healthy(self, members: list[str]) -> GroupStatus:
        return self._until(members, lambda view: view.is_healthy(members), self._at(members))

    def _until(
        self, addresses: list[str], condition: Callable[[GroupStatus], bool], needed: list[RemoteHost]
    ) -> GroupStatus:
        """Polls until the condition holds. Fails at once if one of the `needed` replicas has exited."""
        for view in self._views(addresses, TIMEOUT_S):
            if condition(view):
                return view
            _in_parallel(RemoteHost.refresh, self._silent(view))
            for host in needed:
                if host.error:
                    raise StepFailed(f"{host.name}: {host.error}")
                if not host.facts.is_running:
                    raise StepFailed(f"the replica of {host.name} has ended:\n{host.log(EXIT_LOG_LINES)}")
        raise StepFailed("\n".join([f"the group is not well after {TIMEOUT_S:.0f} s; see `logs`", *view.problems]))

    @staticmethod
    def _report_errors(hosts: list[RemoteHost]) -> int:
        for host in hosts:
            if host.error:
                _warn(f"{host.name}: {host.error}")
        return int(any(host.error for host in hosts))


def _in_parallel(do: Callable[[RemoteHost], T], hosts: list[RemoteHost]) -> list[T]:
    with ThreadPoolExecutor(len(hosts) or 1) as pool:
        return list(pool.map(do, hosts))


def _show(reply: CommandResult) -> int:
    """Prints each output of a remote command to the same stream here, and returns its exit code."""
    if reply.output:
        say(reply.output)
    if reply.errors:
        _warn(reply.errors)
    return reply.code


def _warn(text: str) -> None:
    print(text, file=sys.stderr, flush=True)
