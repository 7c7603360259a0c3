# SPDX-License-Identifier: Apache-2.0
"""A group of real replicas that a test starts, injects faults into, and stops.

    with Group(3) as group:
        os.environ.update(group.environment())      # from here on this process's primitives live there
        group.kill(group.leader())

Each replica is a process on a port of this machine; `machines` has groups whose replicas have a machine each, so that
the links between them can be cut. All processes are killed when the one that started them exits.

Many tests can share one group. Its *baseline* is the list of sites (names with addresses) that have a replica when a
test begins. `put_back` restores the baseline, whatever the last test has killed, added or replaced.
"""

# ruff: noqa: ARG002 - a group without links has the same methods as one with links

import contextlib
import functools
import itertools
import signal
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Self

from dthreading._client.settings import config
from dthreading._system.platforms import IS_LINUX
from dthreading.testing import NotHere
from dthreading.testing.groups.reaper import Reaper
from dthreading.testing.groups.replicas import (
    ANSWER_S,
    READY_S,
    SIGCONT,
    SIGKILL,
    SIGSTOP,
    GroupSettings,
    Loopback,
    PortableLoopback,
    Replica,
    Site,
    ask_each,
    replica_environment,
    until,
)
from dthreading.testing.slow_disk import set_delay
from dthreading.wire.admin.answers import RequestAnswer
from dthreading.wire.admin.status import ReplicaStatus
from dthreading.wire.auth.keys import make_keys


class Group:
    """A group whose replicas are processes on this machine. As a context manager, it starts and stops them.

    The attribute `replicas` is the list of its `Replica` objects. Methods take these objects or their names, such as
    "r1". A method that takes several replicas applies to all of them if none is given.

    Args:
        size: 1, 3, 5 or 7.
        memory: keep nothing on disk; then a replica that has exited cannot be restarted.
        options: further options of `dthreading-server`, for all of them.
        directory: where data, logs and the secret go; None: a temporary one, removed at the end.
        secret: whether the group has a secret.
        keeper: the `Reaper` that kills the replicas, and is closed with the group; None: one of this group's own.

    """

    def __init__(
        self,
        size: int = 3,
        *,
        memory: bool = False,
        options: Sequence[str] = (),
        directory: Path | None = None,
        secret: bool = True,
        keeper: Reaper | None = None,
    ) -> None:
        self.keeper = keeper or Reaper()
        if directory is None:
            directory = self.keeper.folder
        directory = directory.absolute()  # the replicas have another working directory
        self.terms = GroupSettings(
            keeper=self.keeper,
            directory=directory,
            secret_file=directory / "secret",
            environment=replica_environment(),
            options=tuple(options),
            memory=memory,
            has_secret=secret,
        )
        directory.mkdir(parents=True, exist_ok=True)
        if secret:
            make_keys(self.terms.secret_file)
        # Replicas are typed `Any` in the public methods, since a subclass may have its own class of them.
        self.replicas: list[Any] = []
        self._vacant: list[Site] = []
        """The sites of replicas that were replaced or removed. The last one is reused first."""
        self._numbers = itertools.count(1)
        """Counts the replicas. A replica's number names its data directory, so no number is given twice."""
        for _ in range(size):
            self._add()
        self._baselines = [[replica.site for replica in self.replicas]]
        """A stack of baselines, of which the last is in force."""
        self.deeds: list[str] = []
        """What the current test has done to the replicas."""
        self.terms.formed_with = self.address

    def __enter__(self) -> Self:
        self.open()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def open(self) -> None:
        """Starts all replicas, and waits until each is ready."""
        try:
            self.start()
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        """Kills the replicas, and removes their files unless a `directory` was given."""
        self.kill()
        for replica in self.replicas:
            replica.forget()
        for site in (*self._vacant, *(replica.site for replica in self.replicas)):
            site.close()
        self.keeper.close()

    @property
    def directory(self) -> Path:
        """Where data, logs and the secret are."""
        return self.terms.directory

    # --- queries and waits

    @property
    def address(self) -> str:
        """The addresses of all replicas, in the form of DTHREADING_SERVERS."""
        return ",".join(replica.address for replica in self.replicas)

    def environment(self, **more: str) -> dict[str, str]:
        """Returns the environment variables that lead a client to this group, together with those in `more`."""
        return {"DTHREADING_SERVERS": self.address, "DTHREADING_SECRET_FILE": str(self.terms.secret_file), **more}

    def ask(self, question: str, *about: object, timeout_s: float = ANSWER_S) -> list[tuple[Any, Any]]:
        """Sends an operator's query to all running replicas. Returns (replica, answer) for each that answers.

        Args:
            question: the name of the query, such as "status".
            *about: the arguments of the query.
            timeout_s: the most seconds to wait for each answer.

        """
        running = [replica for replica in self.replicas if replica.alive]
        answers = self._ask_each([replica.address for replica in running], question, about, timeout_s)
        return [(replica, answer) for replica, answer in zip(running, answers, strict=True) if answer is not None]

    def leader(self) -> Any:
        """The replica that a majority of the members reports as the leader. None while there is none, or while it has
        yet to apply what was logged before its election.
        """
        statuses = self._statuses()
        votes = [status["leader"] for _, status in statuses if status["leader"]]
        for replica, status in statuses:
            has_majority = 2 * votes.count(status["replica"]) > len(status["servers"])
            if has_majority:
                has_caught_up = status["ballot_in_force"] == status["ballot"]
                return replica if has_caught_up else None
        return None

    def wait_until_ready(self) -> Any:
        """Waits until a majority agrees on a leader, and returns the leader."""
        return self.until(self.leader)

    def until(self, condition: Callable[[], Any], timeout_s: float = READY_S) -> Any:
        """Polls `condition` until it returns a true value, and returns that. Raises TimeoutError after `timeout_s`."""
        return until(condition, self.replicas, timeout_s)

    def find(self, replica: Any) -> Any:
        """Returns the replica whose name is `replica`. A `Replica` is returned unchanged."""
        if replica is None:
            raise ValueError(
                "None is not a replica: leader() returns None during an election, so use wait_until_ready()"
            )
        if not isinstance(replica, str):
            return replica
        for candidate in self.replicas:
            if candidate.name == replica:
                return candidate
        raise ValueError(f"there is no replica {replica!r}: there are {', '.join(one.name for one in self.replicas)}")

    # --- sharing the group between tests

    @contextlib.contextmanager
    def in_hand(self, test: str) -> Iterator[None]:
        """Reserves the replicas for the test named `test`, and restores them before and after it."""
        del test  # the tests of one process run one at a time, so the name is not needed
        self.put_back()
        try:
            yield
        finally:
            self.put_back()

    def put_back(self) -> None:
        """Restores the baseline members, healthy and with a leader. If that fails, forms a new group at their sites."""
        try:
            self.mend()
            self._restore_members()
            self.until(self._is_healthy)
        except RuntimeError, TimeoutError:
            self._start_new_group()
        self.deeds.clear()

    def keep_members(self) -> None:
        """Makes the current members the baseline, until `drop_members`."""
        self._baselines.append([replica.site for replica in self.replicas])

    def drop_members(self) -> None:
        """Undoes `keep_members`."""
        self._baselines.pop()

    def mend(self) -> None:
        """Heals all links and disks, starts all replicas, and waits for a leader."""
        self.heal()
        for replica in self.replicas:
            set_delay(replica.data, 0)
        self.start()
        self.wait_until_ready()

    # --- faults of replicas

    def start(self, *replicas: Replica | str) -> None:
        """Starts `replicas`, and waits until each is ready."""
        chosen = self._begin_action("start", replicas, alive=False)
        for replica in chosen:
            replica.start(wait=False)
        for replica in chosen:
            replica.wait_ready()

    def stop(self, *replicas: Replica | str) -> list[int]:
        """Sends SIGTERM to `replicas`, waits for them to exit, and returns their exit codes."""
        return self._signal_and_wait("stop", signal.SIGTERM, replicas)

    def kill(self, *replicas: Replica | str) -> None:
        """Sends SIGKILL to all `replicas` at once, as in a power failure."""
        self._signal_and_wait("kill", SIGKILL, replicas)

    def restart(self, *replicas: Replica | str) -> None:
        """Stops those of `replicas` that are running, and starts all of them again."""
        chosen = [self.find(replica) for replica in replicas or self.replicas]
        if running := [replica for replica in chosen if replica.alive]:
            self.stop(*running)
        self.start(*chosen)

    def pause(self, *replicas: Replica | str) -> None:
        """Pauses `replicas` with SIGSTOP."""
        for replica in self._begin_action("pause", replicas, alive=True):
            replica.signal(SIGSTOP)

    def resume(self, *replicas: Replica | str) -> None:
        """Resumes `replicas` with SIGCONT."""
        for replica in self._begin_action("resume", replicas, alive=True):
            replica.signal(SIGCONT)

    def grow(self, n: int = 1) -> list[Any]:
        """Adds `n` replicas, and returns them once they are members."""
        contacts = _addresses_of(self.replicas)
        added = [self._add(contacts) for _ in range(n)]
        self._record_action("add", added)
        for replica in added:
            replica.start()  # members change one at a time
        return added

    def replace(self, replica: Replica | str) -> Any:
        """Replaces `replica` with a new one that has an empty disk, and returns the new one.

        If the old one has exited, the new one takes its address. Otherwise the new one gets another address, and the
        old one exits once the new one is a member. The old address is then the next to be reused, so a client that once
        knew all addresses still finds the group.

        Raises:
            NotHere: it is the only replica, so clients would lose the group.

        """
        former = self.find(replica)
        others = [other for other in self.replicas if other is not former]
        if not others:
            raise NotHere("the only replica of a group cannot be replaced: start a group of 3")
        was_running = former.alive  # read now: it may exit before the learner is ready
        site = self._take_site() if was_running else former.site
        learner = self._make_replica(next(self._numbers), site, _addresses_of(others))
        learner.options = ("--replace", former.address)
        self.replicas[self.replicas.index(former)] = learner
        self.deeds.append(f"replace {former.name} by {learner.name}")
        try:
            learner.start()
            learner.options = ()  # by its next start, another replica may have that address
            if was_running:
                former.signal(SIGCONT)  # a paused replica could not exit
                former.wait()
        finally:
            if was_running:
                self._retire(former)
        return learner

    def slow_disk(self, replica: Replica | str, seconds: float) -> None:
        """Delays each write of `replica` by `seconds` from now on. 0 ends the delay."""
        slowed = self.find(replica)
        set_delay(slowed.data, seconds)
        self.deeds.append(f"slow the disk of {slowed.name} by {seconds:g} s")

    # --- faults of links

    def partition(self, sides: Sequence[Sequence[Replica | str]]) -> None:
        """Cuts the links between `sides`, each of which is a list of replicas. One that is on no side reaches all."""
        self.need_links()

    def cut(self, source: Replica | str, target: Replica | str) -> None:
        """Cuts the link from `source` to `target`, in that direction only."""
        self.need_links()

    def delay(self, seconds: float, jitter: float = 0.0, loss: float = 0.0) -> None:
        """Delays each packet between replicas by `seconds` plus up to `jitter`, and drops the fraction `loss`."""
        self.need_links()

    def need_links(self) -> None:
        """Raises NotHere, unless there are links to cut."""
        raise NotHere(
            "these replicas share one machine, and there are no links between them to cut or slow: give each a machine"
            " of its own, with pytest's --machines or dthreading.testing.machines"
        )

    def heal(self) -> None:
        """Restores all links, and resumes paused replicas. Does not restart those that have exited."""
        self.deeds.append("heal")
        for replica in self.replicas:
            if replica.alive:
                replica.signal(SIGCONT)

    # --- restoring the baseline

    def _restore_members(self) -> None:
        """Moves replicas back to the vacant sites of the baseline, and removes all replicas outside it."""
        baseline = self._baselines[-1]
        missing = [site for site in baseline if site in self._vacant]
        for site in missing:
            self._vacant.remove(site)
            self._vacant.append(site)  # so that `replace` takes this one
            self.replace(next(replica for replica in self.replicas if replica.site not in baseline))
        extras = [replica for replica in self.replicas if replica.site not in baseline]
        for extra in extras:
            self.until(functools.partial(self._request_removal, extra))
            self.replicas.remove(extra)
            self._retire(extra)
        self.replicas.sort(key=lambda replica: baseline.index(replica.site))
        # The lowest number is reused first, so that each test sees the same names.
        self._vacant.sort(key=lambda site: int(site.name.removeprefix("r")), reverse=True)

    def _request_removal(self, replica: Replica) -> bool:
        """Asks the group to remove the replica, and returns whether that is complete. It may be repeated."""
        answers: list[RequestAnswer] = [answer for _, answer in self.ask("members.remove", replica.address)]
        for answer in answers:
            if answer.get("refused"):
                raise RuntimeError(answer["say"])
        return any(answer.get("done") for answer in answers)

    def _is_healthy(self) -> bool:
        """Whether all replicas answer, and agree on the members and on a leader."""
        statuses = [status for _, status in self._statuses()]
        members = {replica.address for replica in self.replicas}
        if len(statuses) != len(members):
            return False
        if any(set(status["servers"]) != members for status in statuses):
            return False
        leaders = {status["leader"] for status in statuses}
        all_know_a_leader = all(leaders)
        return all_know_a_leader and len(leaders) == 1

    def _start_new_group(self) -> None:
        """Kills all replicas, and forms a group with empty disks at the sites of the baseline."""
        for replica in self.replicas:
            self._retire(replica)
        baseline = self._baselines[-1]
        self._vacant = [site for site in self._vacant if site not in baseline]
        self.replicas[:] = [self._make_replica(next(self._numbers), site, joins="") for site in baseline]
        self.terms.formed_with = self.address
        self.start()
        self.until(self._is_healthy)

    def _retire(self, replica: Replica) -> None:
        """Kills the replica if it still runs, and frees its site."""
        if replica.alive:
            replica.kill()
        replica.forget()
        self._vacant.append(replica.site)

    # --- helpers

    def _statuses(self) -> list[tuple[Replica, ReplicaStatus]]:
        return self.ask("status")

    def _ask_each(self, servers: list[str], question: str, about: tuple[object, ...], timeout_s: float) -> list[Any]:
        settings = config.Settings(servers=tuple(servers), secret=self.terms.secret_file)
        return ask_each(settings, servers, question, about, timeout_s)

    def _make_site(self, name: str) -> Site:
        """Creates a site. Subclasses override this method to run replicas elsewhere."""
        if IS_LINUX:
            return Loopback(name)
        return PortableLoopback(name)

    def _make_replica(self, number: int, site: Site, joins: str) -> Replica:
        return Replica(self.terms, number, site, joins)

    def _add(self, joins: str = "") -> Replica:
        """Adds a replica without starting it. `joins` has the addresses to join through; "" for a founding member."""
        replica = self._make_replica(next(self._numbers), self._take_site(), joins)
        self.replicas.append(replica)
        return replica

    def _take_site(self) -> Site:
        """Removes and returns a vacant site. Creates a site if none is vacant."""
        if self._vacant:
            return self._vacant.pop()
        return self._make_site(f"r{len(self.replicas) + 1}")

    def _begin_action(self, action: str, replicas: Sequence[Replica | str], *, alive: bool) -> list[Replica]:
        """Records an action, and returns the replicas that it applies to.

        If `replicas` is empty, they are all running replicas if `alive` is true, and otherwise all that have exited.
        """
        if replicas:
            chosen = [self.find(replica) for replica in replicas]
        else:
            chosen = [replica for replica in self.replicas if replica.alive is alive]
        self._record_action(action, chosen)
        return chosen

    def _record_action(self, action: str, replicas: Sequence[Replica]) -> None:
        if replicas:
            self.deeds.append(" ".join([action, *(replica.name for replica in replicas)]))

    def _signal_and_wait(self, action: str, number: int, replicas: Sequence[Replica | str]) -> list[int]:
        chosen = self._begin_action(action, replicas, alive=True)
        for replica in chosen:
            replica.signal(number)
            replica.signal(SIGCONT)  # a paused process would not handle the signal
        return [replica.wait() for replica in chosen]


def _addresses_of(replicas: Sequence[Replica]) -> str:
    """Returns the addresses of the running replicas, for the `--join` option of a new replica."""
    return ",".join(replica.address for replica in replicas if replica.alive)
