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
    """A group of replicas for tests, each of which is a process on this machine.

    Use it as a context manager, which starts the replicas and kills them at the end.

    The attribute `replicas` is the list of the group's `Replica` objects. Methods accept these objects or their names,
    such as `"r1"`. A method that accepts several replicas applies to all of them if you pass none.

    Args:
        size: The number of replicas, which is 1, 3, 5 or 7.
        memory: If true, the replicas keep nothing on disk, so a replica that has exited cannot be restarted.
        options: Further command-line options of `dthreading-server`, for all replicas.
        directory: The directory for the data, the logs and the secret. With None, the group uses a temporary directory,
            and removes it at the end.
        secret: If true, the group has a secret, which its clients need.
        keeper: The `Reaper` that kills the replicas, and that is closed with the group. With None, the group creates
            one.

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
        """Start all replicas, and wait until each of them is ready."""
        try:
            self.start()
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        """Kill all replicas, and remove their files unless the group was created with a `directory`."""
        self.kill()
        for replica in self.replicas:
            replica.forget()
        for site in (*self._vacant, *(replica.site for replica in self.replicas)):
            site.close()
        self.keeper.close()

    @property
    def directory(self) -> Path:
        """The directory that contains the replicas' data, their logs and the secret."""
        return self.terms.directory

    # --- queries and waits

    @property
    def address(self) -> str:
        """The addresses of all replicas, separated by commas, as `DTHREADING_SERVERS` expects them."""
        return ",".join(replica.address for replica in self.replicas)

    def environment(self, **more: str) -> dict[str, str]:
        """Return the environment variables that a client needs to connect to this group, plus those in `more`."""
        return {"DTHREADING_SERVERS": self.address, "DTHREADING_SECRET_FILE": str(self.terms.secret_file), **more}

    def ask(self, question: str, *about: object, timeout_s: float = ANSWER_S) -> list[tuple[Any, Any]]:
        """Send an operator's query to all running replicas, and return their answers.

        Args:
            question: The name of the query, such as `"status"`.
            *about: The arguments of the query.
            timeout_s: The maximum number of seconds to wait for each answer.

        Returns:
            A list with a pair `(replica, answer)` for each replica that has answered.

        """
        running = [replica for replica in self.replicas if replica.alive]
        answers = self._ask_each([replica.address for replica in running], question, about, timeout_s)
        return [(replica, answer) for replica, answer in zip(running, answers, strict=True) if answer is not None]

    def leader(self) -> Any:
        """Return the replica that a majority of the members reports as the leader, or None if there is none.

        The result is also None while a new leader is still applying the commands that were logged before its election.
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
        """Wait until a majority of the members agrees on a leader, and return that replica."""
        return self.until(self.leader)

    def until(self, condition: Callable[[], Any], timeout_s: float = READY_S) -> Any:
        """Call `condition` repeatedly until it returns a true value, and return that value.

        Raises:
            TimeoutError: `timeout_s` seconds have passed. The message includes the ends of the replicas' logs.

        """
        return until(condition, self.replicas, timeout_s)

    def find(self, replica: Any) -> Any:
        """Return the `Replica` whose name is `replica`, or the argument itself if it is already a `Replica`.

        Raises:
            ValueError: The group has no replica of that name, or `replica` is None.

        """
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
        """Return a context manager that reserves the replicas for the test whose name is `test`.

        It calls `put_back()` before and after its block, so each test starts with a healthy group.
        """
        del test  # the tests of one process run one at a time, so the name is not needed
        self.put_back()
        try:
            yield
        finally:
            self.put_back()

    def put_back(self) -> None:
        """Restore the group to its baseline members, with no faults and with a leader.

        The baseline members are those that the group started with, or had at the last `keep_members()`. If they cannot
        be restored, this method starts a new group at their addresses.
        """
        try:
            self.mend()
            self._restore_members()
            self.until(self._is_healthy)
        except RuntimeError, TimeoutError:
            self._start_new_group()
        self.deeds.clear()

    def keep_members(self) -> None:
        """Make the current members the baseline that `put_back()` restores, until `drop_members()` is called."""
        self._baselines.append([replica.site for replica in self.replicas])

    def drop_members(self) -> None:
        """Return to the baseline members that applied before the last call of `keep_members()`."""
        self._baselines.pop()

    def mend(self) -> None:
        """Undo all faults of links and disks, start the replicas that are not running, and wait for a leader."""
        self.heal()
        for replica in self.replicas:
            set_delay(replica.data, 0)
        self.start()
        self.wait_until_ready()

    # --- faults of replicas

    def start(self, *replicas: Replica | str) -> None:
        """Start the given `replicas`, and wait until each of them is ready."""
        chosen = self._begin_action("start", replicas, alive=False)
        for replica in chosen:
            replica.start(wait=False)
        for replica in chosen:
            replica.wait_ready()

    def stop(self, *replicas: Replica | str) -> list[int]:
        """Send SIGTERM to the given `replicas`, wait until they have exited, and return their exit codes."""
        return self._signal_and_wait("stop", signal.SIGTERM, replicas)

    def kill(self, *replicas: Replica | str) -> None:
        """Send SIGKILL to the given `replicas` at the same time, as in a power failure, and wait until they have
        exited.
        """
        self._signal_and_wait("kill", SIGKILL, replicas)

    def restart(self, *replicas: Replica | str) -> None:
        """Stop those of the given `replicas` that are running, and then start all of them again."""
        chosen = [self.find(replica) for replica in replicas or self.replicas]
        if running := [replica for replica in chosen if replica.alive]:
            self.stop(*running)
        self.start(*chosen)

    def pause(self, *replicas: Replica | str) -> None:
        """Pause the given `replicas` with SIGSTOP."""
        for replica in self._begin_action("pause", replicas, alive=True):
            replica.signal(SIGSTOP)

    def resume(self, *replicas: Replica | str) -> None:
        """Resume the given `replicas` with SIGCONT."""
        for replica in self._begin_action("resume", replicas, alive=True):
            replica.signal(SIGCONT)

    def grow(self, n: int = 1) -> list[Any]:
        """Add `n` replicas to the group, wait until they are members, and return them as a list."""
        contacts = _addresses_of(self.replicas)
        added = [self._add(contacts) for _ in range(n)]
        self._record_action("add", added)
        for replica in added:
            replica.start()  # members change one at a time
        return added

    def replace(self, replica: Replica | str) -> Any:
        """Replace `replica` with a new replica that has an empty disk, and return the new one.

        If the old replica has exited, the new one takes its address. Otherwise the new one gets another address, and
        the old one exits once the new one is a member. The old address is then the next to be reused, so a client that
        once knew all addresses still finds the group.

        Raises:
            NotHere: The group has only one replica, so its clients would not find the new one.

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
        """Delay each future disk write of `replica` by `seconds`, or end the delay if `seconds` is 0."""
        slowed = self.find(replica)
        set_delay(slowed.data, seconds)
        self.deeds.append(f"slow the disk of {slowed.name} by {seconds:g} s")

    # --- faults of links

    def partition(self, sides: Sequence[Sequence[Replica | str]]) -> None:
        """Split the network, so that replicas in different `sides` cannot reach each other.

        Each side is a list of replicas. A replica that is in no side can reach all others.

        Raises:
            NotHere: The replicas have no simulated network. Use a `MachineGroup`.

        """
        self.need_links()

    def cut(self, source: Replica | str, target: Replica | str) -> None:
        """Drop the packets that the replica `source` sends to the replica `target`, but not those in the other
        direction.

        Raises:
            NotHere: The replicas have no simulated network. Use a `MachineGroup`.

        """
        self.need_links()

    def delay(self, seconds: float, jitter: float = 0.0, loss: float = 0.0) -> None:
        """Delay each packet between replicas by `seconds`, plus a random time of up to `jitter` seconds.

        `loss` is the fraction of the packets that are dropped.

        Raises:
            NotHere: The replicas have no simulated network. Use a `MachineGroup`.

        """
        self.need_links()

    def need_links(self) -> None:
        """Raise `NotHere` unless the replicas have a simulated network, whose links a test can cut or delay."""
        raise NotHere(
            "these replicas share one machine, and there are no links between them to cut or slow: give each a machine"
            " of its own, with pytest's --machines or dthreading.testing.machines"
        )

    def heal(self) -> None:
        """Restore all network links, and resume the replicas that are paused.

        This method does not restart replicas that have exited. To do that too, call `mend()`.
        """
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
