# SPDX-License-Identifier: Apache-2.0
"""The commands of `dthreading up`: which host does what, and in which order, so that the group goes on serving."""

from __future__ import annotations

import sys
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final, NamedTuple, TypeVar

from dthreading.errors import NotAuthenticated
from dthreading.wire.keys import load_keys, make_keys
from replicas.daemon.settings.address import BadOptions
from replicas.daemon.settings.placement import GROUP_SIZES
from replicas.installing.remote import bundle
from replicas.installing.remote.plan import Plan
from replicas.installing.remote.remote_replica import Site, document, say
from replicas.installing.steps import StepFailed

__all__ = ["Group", "spread"]

T = TypeVar("T")

WAIT_S: Final = 180.0
"""How long replicas that run may take to answer, to find each other and to catch up: a large state is read slowly."""

ELECTION_S: Final = 30.0
"""How long members that are a majority may take to agree on a leader: several rounds of a long timeout."""

AGAIN_S: Final = 0.5
"""Between two looks meanwhile."""

BEHIND_MAX: Final = 5000
"""Entries that a replica may lag and count as caught up: those of a busy group are never asked at the same moment."""

LOG_LINES: Final = 100
LAST_WORDS: Final = 5
"""Lines of the log of a replica that has ended."""


class View(NamedTuple):
    """What the replicas say."""

    answers: dict[str, dict[str, Any]]
    """Of those that do, by their addresses."""
    worries: list[str]

    @property
    def members(self) -> dict[str, int]:
        """Their ids by their addresses; none while there is no group."""
        formed = [answer for answer in self.answers.values() if answer.get("member") and answer["cluster"]]
        latest = max(formed, key=lambda answer: answer["epoch"], default={"servers": (), "ids": ()})
        return dict(zip(latest["servers"], latest["ids"], strict=True))

    @property
    def serving(self) -> set[str]:
        """The members that hear a leader, and have caught up."""
        heard = {address for address, one in self.answers.items() if one["leader"] and one["behind"] <= BEHIND_MAX}
        return {address for address in heard if self.answers[address]["replica"] == self.members.get(address)}

    def is_electing(self, running: set[str]) -> bool:
        """Whether a majority of the members runs, at those addresses, and not all of them follow one who answers."""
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

    def is_well(self, members: list[str]) -> bool:
        """Whether these all serve, hear each other, and agree on who is a member."""
        return self.serving >= {*members} and all(
            {*answer["servers"]} == self.members.keys() and not any(at in members for _, at in answer.get("silent", ()))
            for answer in map(self.answers.__getitem__, members)
        )


def spread(spares: Sequence[Site], beside: Iterable[Site], count: int) -> list[Site]:
    """So many of the spare hosts, each from the zone that has the fewest members by then."""
    zones = Counter(site.zone for site in beside)
    chosen: list[Site] = []
    for _ in range(min(count, len(spares))):
        chosen.append(min((site for site in spares if site not in chosen), key=lambda site: zones[site.zone]))
        zones[chosen[-1].zone] += 1
    return chosen


class Group:
    """The hosts of a file. Each command returns its exit code.

    Raises:
        BadOptions: a command is refused.
        StepFailed: a host has failed.

    """

    def __init__(self, plan: Plan, sites: list[Site]) -> None:
        self._plan, self._sites = plan, sites
        _each(Site.look, sites)

    # --- the commands

    def check(self) -> int:
        """Whether each host has what its replica needs."""
        self._check([site for site in self._sites if site not in self._holders], self._addresses)
        say("Each host has what a replica needs.")
        return 0

    def prepare(self) -> int:
        """All of `up` that takes time."""
        self.check()
        self._copy(self._sites)
        return 0

    def up(self, *, upgrade: bool = False) -> int:
        """Make it as the file says. Replicas of another version stay as they are, unless this is an `upgrade`."""
        if self._holders:
            self._check_holders(self._holders)
            members = self._resume(upgrade=upgrade)
        elif upgrade:
            raise BadOptions(f"no host that answers has a replica: `dthreading up {self._plan.file}` makes them")
        else:
            members = self._form()
        self._until_well(members)
        members = self._grow(members)
        sites = [site for site in self._at(members) if upgrade or site.facts.version == bundle.version()]
        self._restart([site for site in sites if site.differs], members)
        for site in sites:
            self._settle(site, members)
        if others := [site.name for site in self._at(members) if site not in sites]:
            _warn(f"Left as they are, since they have another version than this machine: {', '.join(others)}.")
            _warn(f"`dthreading up {self._plan.file} upgrade` gives them this one, and what the file says.")
        return self._conclude(members)

    def replace(self, name: str, successor: str) -> int:
        """A new replica takes the place of that member: on `successor`, else on a spare host, else where it is."""
        view = self._view_after_election()
        members = view.members
        old = next((site for site in self._sites if name in {site.name, site.address}), None)
        address = (
            name if old is None else old.address if old.trouble else old.facts.options.get("advertise", old.address)
        )
        if not view.serving:
            raise BadOptions(
                f"the group does not serve, so it cannot change: `dthreading up {self._plan.file}` starts it"
            )
        if address not in members:
            raise BadOptions(f"{name} is no member: those are at {', '.join(members)}")
        staying = [member for member in members if member != address]
        spares = [site for site in self._spares(members) if site is not old]
        new = self._named(successor) if successor else next(iter(spread(spares, self._at(staying), 1)), old)
        if new is None:
            raise BadOptions(f"{self._plan.file} has no spare host to take the place of {name}: add one")
        if new is not old and not new.trouble and new not in spares:
            raise BadOptions(f"{new.name} has a replica already")
        if new is old and len(view.serving - {address}) <= len(members) // 2:
            raise BadOptions(f"without {name} no majority serves: start the other members, or add a spare host")
        self._check_holders(self._at(view.serving - {address}))
        self._check([new], view.serving - {address})
        self._check_secret_of(new)
        self._begin([new], {"join": ",".join(staying or members), "replace": str(members[address])})
        self._change(members, [new], "replace", str(members[address]))
        if old is not None and old is not new and not old.trouble:
            old.retire()
        now = [*staying, new.address]
        self._until_well([member for member in now if member in view.serving or member == new.address])
        self._settle(new, now)
        return self._conclude(now)

    def down(self) -> int:
        """Stop all."""
        _each(Site.stop, self._reached)
        changed = any(site.is_changed for site in self._sites)
        say(
            "The replicas are stopped; their data stays." if changed else "No replica was running: nothing was changed."
        )
        return self._tell_troubles(self._sites)

    def status(self) -> int:
        """A line for each host, then `dthreading status`."""
        for site in self._reached:
            state = "runs" if site.facts.is_running else "is stopped"
            how = "by systemd" if site.facts.has_systemd else "without systemd"
            about = f"{state}, {how}: {site.facts.version} in {site.facts.folder}"
            say(f"{site.name}: {about if site.facts.has_data else 'has no replica'}")
        self._tell_troubles(self._sites)
        running = [site.address for site in self._holders if site.facts.is_running]
        if not running:
            _warn("No replica runs.")
            return 1
        code, said = self._asker.ask("status", "--servers", ",".join(self._view(running).members or running))
        say(said)
        return min(code, 1)

    def logs(self, name: str) -> int:
        """Of that host, or of all."""
        sites = [self._named(name)] if name else self._sites
        for site in sites:
            if not site.trouble and site.facts.version:
                say("\n".join(f"{site.name}: {line}" for line in site.log(LOG_LINES).splitlines()))
        return self._tell_troubles(sites)

    def run(self, words: Sequence[str]) -> int:
        """A command of `dthreading` on a host whose replica runs."""
        if not any(site.facts.is_running for site in self._reached):
            self._tell_troubles(self._sites)
            raise StepFailed("no replica runs")
        code, said = self._asker.ask(*words)
        say(said)
        return code

    # --- their stages

    def _form(self) -> list[str]:
        """A new group. Every host has to answer: one that does not might have the data of an old one."""
        self._check(self._sites, self._addresses)
        first = spread(self._sites, (), max(size for size in GROUP_SIZES if size <= self._plan.replicas))
        members = [site.address for site in self._sites if site in first]
        self._begin(self._at(members), {"cluster": ",".join(members)})
        return members

    def _resume(self, *, upgrade: bool) -> list[str]:
        """Start the members that are stopped; who they are, as they say then."""
        stopped = [site for site in self._holders if not site.facts.is_running]
        members = self._view(self._addresses).members if stopped else {}
        stopped = [site for site in stopped if site.address in members or not members]
        renewed = [site for site in stopped if upgrade or site.facts.version == bundle.version()]
        self._copy(renewed)
        for site in renewed:
            site.stop()
            site.configure(site.placing)
        _each(Site.start, stopped)
        # One that was replaced while it was away ends by itself.
        view = self._until(self._addresses, lambda view: not self._silent(view), needed=self._at(members))
        if view.members:
            self._check_members(view)
            return list(view.members)
        forming = next((answer["servers"] for answer in view.answers.values() if answer["role"] == "forming"), None)
        if forming is None:
            raise StepFailed(f"no replica is in a group: `dthreading up {self._plan.file} logs` says why")
        late = [site for site in self._at(forming) if site not in self._holders]
        self._check(late, forming)
        self._begin(late, {"cluster": ",".join(forming)})
        return list(forming)

    def _grow(self, members: list[str]) -> list[str]:
        """Add members until there are as many as the file asks for."""
        missing = self._plan.replicas - len(members)
        if missing < 0:
            _warn(f"The group has {len(members)} members, more than asked for: `run members remove` takes one out.")
        if missing <= 0:
            return members
        new = spread(self._spares(members), self._at(members), missing)
        if len(new) < missing:
            self._tell_troubles(self._sites)
            raise BadOptions(f"the group lacks {missing} of its members, and spare hosts that answer are {len(new)}")
        grown = [*members, *(site.address for site in new)]
        self._check(new, grown)
        self._begin(new, {"join": ",".join(members)})
        self._change(members, new, "add")
        self._until_well(grown)
        return grown

    def _restart(self, sites: list[Site], members: list[str]) -> None:
        """One at a time, each when all serve; the leader last, so that it hands over only once."""
        if not sites:
            return
        self._copy(sites)
        answers = self._until_well(members).answers
        for site in sorted(sites, key=lambda site: answers[site.address]["role"] == "leader"):
            site.stop()
            site.configure(site.placing)
            site.start()
            self._until_well(members)

    def _begin(self, sites: list[Site], placing: dict[str, str]) -> None:
        """New replicas."""
        self._copy(sites)
        self._check_secret(make=True)
        _each(Site.retire, sites)
        _each(lambda site: site.configure(placing), sites)
        _each(Site.start, sites)

    def _change(self, members: Iterable[str], new: list[Site], *words: str) -> None:
        """`dthreading members`, with the newcomers as its last words."""
        addresses = [site.address for site in new]
        self._until(addresses, lambda view: view.answers.keys() >= {*addresses}, needed=new)
        code, said = self._asker.ask("members", *words, *addresses, "--servers", ",".join([*members, *addresses]))
        if code:
            raise StepFailed(said)

    def _settle(self, site: Site, members: list[str]) -> None:
        """Should it lose its data, it must neither begin a group of its own nor take another's place once more."""
        others = [member for member in members if member != site.address]
        if others and ("replace" in site.placing or site.placing.get("cluster") == site.address):
            site.configure({"join": ",".join(others)})

    def _copy(self, sites: list[Site]) -> None:
        sites = [site for site in sites if not site.has_bundle]
        for site in sites:  # what cannot be had is refused before any host is changed
            bundle.archive(site.bundle)
        _each(Site.copy, sites)

    def _conclude(self, members: list[str]) -> int:
        if not any(site.is_changed for site in self._sites):
            say("Nothing was changed.")
        servers = ",".join(members)
        code, said = self._asker.ask("status", "--servers", servers)
        say(said)
        self._tell_troubles(self._sites)
        say(f"Programs need:\n    export DTHREADING_SERVERS={servers} DTHREADING_SECRET_FILE={self._plan.secret_file}")
        return min(code, 1)

    # --- what is refused

    def _check(self, sites: list[Site], peers: Iterable[str]) -> None:
        """These hosts are to get new replicas."""
        self._check_secret()
        found = _each(lambda site: site.lacks(peers), sites)
        if lines := [f"  {site.name}: {lack}" for site, lacks in zip(sites, found, strict=True) for lack in lacks]:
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

    def _check_holders(self, sites: list[Site]) -> None:
        """These have replicas, which are to stay what they are."""
        self._check_secret()
        for site in sites:
            self._check_secret_of(site)
            if (former := site.facts.options.get("advertise", site.address)) != site.address:
                raise BadOptions(f"{site.name} is known at {former}: `replace {site.name} {site.name}` moves it")

    def _check_secret_of(self, site: Site) -> None:
        """Another one than ours may be the last copy of another group's."""
        path = self._plan.secret_file
        if "secret" in site.facts.files and not (path.exists() and site.has("secret", path.read_bytes())):
            raise BadOptions(
                f"{path} is not the secret that {site.name} has in {site.facts.folder}/secret: copy that one to"
                " this machine, and name it with `secret-file`"
            )

    def _check_members(self, view: View) -> None:
        """Each has to be on a host of the file, with its data."""
        sites, file = {site.address: site for site in self._sites}, self._plan.file
        for member in view.members:
            site = sites.get(member)
            if site is None:
                raise StepFailed(f"the member at {member} is not in {file}: add it, or `replace {member}`")
            if site.trouble or not site.facts.has_data or view.answers.get(member, {}).get("disk_lost"):
                why = site.trouble or "its data is gone"
                raise StepFailed(f"{site.name}: {why}. `dthreading up {file} replace {site.name}` replaces it")

    # --- looking

    @property
    def _addresses(self) -> list[str]:
        return [site.address for site in self._reached]

    @property
    def _reached(self) -> list[Site]:
        return [site for site in self._sites if not site.trouble]

    @property
    def _holders(self) -> list[Site]:
        return [site for site in self._reached if site.facts.has_data or site.facts.is_running]

    @property
    def _asker(self) -> Site:
        """The host from which the group is asked."""
        return max(self._reached, key=lambda site: (site.facts.is_running, bool(site.facts.version)))

    def _at(self, addresses: Iterable[str]) -> list[Site]:
        return [site for site in self._reached if site.address in addresses]

    def _spares(self, members: Iterable[str]) -> list[Site]:
        return [site for site in self._reached if site.address not in members and not site.facts.is_running]

    def _named(self, name: str) -> Site:
        for site in self._sites:
            if site.name == name:
                return site
        raise BadOptions(f"{self._plan.file} has no host {name!r}, but {', '.join(site.name for site in self._sites)}")

    def _silent(self, view: View) -> list[Site]:
        return [site for site in self._reached if site.facts.is_running and site.address not in view.answers]

    def _view(self, addresses: Iterable[str]) -> View:
        if not any(site.facts.is_running for site in self._reached):
            return View({}, [])
        _, said = self._asker.ask("status", "--json", "--servers", ",".join(addresses))
        if (found := document(said)) is None:
            raise StepFailed(f"{self._asker.name} cannot ask the group: {said}")
        return View({one["address"]: one for one in found["replicas"] if "error" not in one}, found["worries"])

    def _view_after_election(self) -> View:
        """Or the last one, if the election does not end."""
        running = {site.address for site in self._reached if site.facts.is_running}
        deadline = time.monotonic() + ELECTION_S
        while (view := self._view(self._addresses)).is_electing(running) and time.monotonic() < deadline:
            time.sleep(AGAIN_S)
        return view

    def _until_well(self, members: list[str]) -> View:
        return self._until(members, lambda view: view.is_well(members), self._at(members))

    def _until(self, addresses: list[str], is_so: Callable[[View], bool], needed: list[Site]) -> View:
        """Asks those addresses until it is so, or a replica has ended that is `needed`."""
        deadline = time.monotonic() + WAIT_S
        while not is_so(view := self._view(addresses)):
            _each(Site.look, self._silent(view))
            for site in needed:
                if site.trouble:
                    raise StepFailed(f"{site.name}: {site.trouble}")
                if not site.facts.is_running:
                    raise StepFailed(f"the replica of {site.name} has ended:\n{site.log(LAST_WORDS)}")
            if time.monotonic() > deadline:
                raise StepFailed("\n".join([f"the group is not well after {WAIT_S:.0f} s; see `logs`", *view.worries]))
            time.sleep(AGAIN_S)
        return view

    @staticmethod
    def _tell_troubles(sites: list[Site]) -> int:
        for site in sites:
            if site.trouble:
                _warn(f"{site.name}: {site.trouble}")
        return int(any(site.trouble for site in sites))


def _each(do: Callable[[Site], T], sites: list[Site]) -> list[T]:
    """On all at once."""
    with ThreadPoolExecutor(len(sites) or 1) as pool:
        return list(pool.map(do, sites))


def _warn(text: str) -> None:
    print(text, file=sys.stderr, flush=True)
