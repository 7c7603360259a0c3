# SPDX-License-Identifier: Apache-2.0
"""A group of real replicas that a test starts, injects faults into, and stops.

    with Group(3) as group:
        os.environ.update(group.environment())      # from here on this process's primitives live there
        group.kill(group.leader())

Each replica is a process on a port of this machine; `machines` has groups whose replicas have a machine each, so that
the links between them can be cut. All processes are killed when the one that started them exits.
"""

# ruff: noqa: ARG002 - a group without links has the same methods as one with links

from __future__ import annotations

import contextlib
import functools
import itertools
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final, Self

from dthreading._client.discovery import admin_client
from dthreading._client.settings import config
from dthreading.errors import DThreadingError
from dthreading.testing import NotHere
from dthreading.testing.groups.reaper import Reaper
from dthreading.testing.groups.replicas import READY_S, GroupSettings, Loopback, Replica, Site, replica_environment
from dthreading.testing.slow_disk import set_delay
from dthreading.wire.auth.keys import make_keys

__all__ = ["Group", "Replica", "ask_each", "until"]

ANSWER_S: Final = 1.0
"""The timeout for one replica's answer; the replica may be paused or cut off."""

POLL_S: Final = 0.02
"""The polling interval."""


def ask_each(
    settings: config.Settings, servers: Sequence[str], question: str, about: tuple[object, ...], timeout_s: float
) -> list[Any]:
    """Sends an operator's query to several replicas at once. Returns their answers, with None for each missing one.

    Args:
        settings: the client's settings, which name the secret.
        servers: the addresses of the replicas.
        question: the name of the query, such as "status".
        about: the arguments of the query.
        timeout_s: the most seconds to wait for each answer.

    """

    def ask(server: str) -> Any:
        try:
            return admin_client.ask_server(settings, server, question, about, timeout_s)
        except (OSError, DThreadingError):
            return None

    with ThreadPoolExecutor(max(1, len(servers))) as pool:
        return list(pool.map(ask, servers))


def until(condition: Callable[[], Any], replicas: Sequence[Any], timeout_s: float = READY_S) -> Any:
    """Polls `condition` until it returns a true value, and returns that. A connection error counts as false.

    Raises:
        TimeoutError: `timeout_s` seconds have passed. The message includes the logs of `replicas`.

    """
    deadline = time.monotonic() + timeout_s
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError, EOFError):
            if found := condition():
                return found
        time.sleep(POLL_S)
    logs = "\n".join(f"--- {replica.name}\n{replica.log()[-2000:]}" for replica in replicas)
    raise TimeoutError(f"not so after {timeout_s:g} s\n{logs}")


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
        keeper: the `Reaper` that kills the replicas; None: one of this group's own.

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
        directory = self.keeper.folder if directory is None else directory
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
        self.replicas: list[Any] = []
        self._vacant: list[Site] = []
        """The sites of replicas that were replaced or removed."""
        self._numbers = itertools.count(1)
        """A replica's number names its data directory, so none is given twice."""
        for _ in range(size):
            self._add()
        self._baselines = [[replica.site for replica in self.replicas]]
        """A stack of memberships; each test starts with the last one."""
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
        """Kills the replicas, and removes their files."""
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

    # --- queries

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
        asked = [replica for replica in self.replicas if replica.alive]
        answers = self._ask_each([replica.address for replica in asked], question, about, timeout_s)
        return [(replica, answer) for replica, answer in zip(asked, answers, strict=True) if answer is not None]

    def leader(self) -> Any:
        """The replica that a majority of the members reports as the leader. None while there is none, or while it has
        yet to apply what was logged before its election.
        """
        views = self.ask("status")
        votes = [status["leader"] for _, status in views if status["leader"]]
        for replica, status in views:
            if 2 * votes.count(status["replica"]) > len(status["servers"]):
                return replica if status["ballot_in_force"] == status["ballot"] else None
        return None

    def wait_until_ready(self) -> Any:
        """Waits until a majority has a leader, and returns that."""
        return self.until(self.leader)

    def until(self, condition: Callable[[], Any], timeout_s: float = READY_S) -> Any:
        """Polls `condition` until it returns a true value, and returns that. Raises TimeoutError after `timeout_s`."""
        return until(condition, self.replicas, timeout_s)

    def find(self, replica: Any) -> Any:
        """Returns the replica whose name is `replica`. A `Replica` is returned unchanged."""
        if replica is None:
            raise ValueError("None is no replica. Nobody may lead for a moment: wait_until_ready() waits for a leader")
        if not isinstance(replica, str):
            return replica
        for known in self.replicas:
            if known.name == replica:
                return known
        raise ValueError(f"there is no replica {replica!r}: there are {', '.join(one.name for one in self.replicas)}")

    @contextlib.contextmanager
    def in_hand(self, test: str) -> Iterator[None]:
        """Reserves the replicas for the test named `test`, and restores them before and after it."""
        del test  # there is no other one in this process
        self.put_back()
        try:
            yield
        finally:
            self.put_back()

    def put_back(self) -> None:
        """Restores the baseline members, healthy and with a leader. If that fails, starts a new group there."""
        try:
            self.mend()
            self._restore_members()
            self.until(self._is_healthy)
        except (RuntimeError, TimeoutError):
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
        chosen = self._choose("start", replicas, alive=False)
        for replica in chosen:
            replica.start(wait=False)
        for replica in chosen:
            replica.wait_ready()

    def stop(self, *replicas: Replica | str) -> list[int]:
        """Sends SIGTERM to `replicas`, waits for them to exit, and returns their exit codes."""
        return self._signal_and_wait("stop", signal.SIGTERM, replicas)

    def kill(self, *replicas: Replica | str) -> None:
        """Sends SIGKILL to all `replicas` at once, as in a power failure."""
        self._signal_and_wait("kill", signal.SIGKILL, replicas)

    def restart(self, *replicas: Replica | str) -> None:
        """Stops those of `replicas` that are running, and starts all of them again."""
        chosen = [self.find(replica) for replica in replicas or self.replicas]
        if running := [replica for replica in chosen if replica.alive]:
            self.stop(*running)
        self.start(*chosen)

    def pause(self, *replicas: Replica | str) -> None:
        """Pauses `replicas` with SIGSTOP."""
        for replica in self._choose("pause", replicas, alive=True):
            replica.signal(signal.SIGSTOP)

    def resume(self, *replicas: Replica | str) -> None:
        """Resumes `replicas` with SIGCONT."""
        for replica in self._choose("resume", replicas, alive=True):
            replica.signal(signal.SIGCONT)

    def grow(self, n: int = 1) -> list[Any]:
        """Adds `n` replicas, and returns them once they are members."""
        running = _addresses_of(self.replicas)
        added = [self._add(running) for _ in range(n)]
        self._note("add", added)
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
            raise NotHere("the only replica of a group is not replaced: start a group of 3")
        leaves = former.alive  # read now: it may exit before the learner is ready
        site = self._free_site() if leaves else former.site
        learner = self._replica(next(self._numbers), site, _addresses_of(others))
        learner.options = ("--replace", former.address)
        self.replicas[self.replicas.index(former)] = learner
        self.deeds.append(f"replace {former.name} by {learner.name}")
        try:
            learner.start()
            learner.options = ()  # by its next start, another replica may have that address
            if leaves:
                former.signal(signal.SIGCONT)
                former.wait()
        finally:
            if leaves:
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
                replica.signal(signal.SIGCONT)

    # --- restoring the baseline

    def _restore_members(self) -> None:
        baseline = self._baselines[-1]
        for site in [site for site in baseline if site in self._vacant]:
            self._vacant.sort(key=lambda other: other is site)  # the last one is taken
            self.replace(next(replica for replica in self.replicas if replica.site not in baseline))
        for extra in [replica for replica in self.replicas if replica.site not in baseline]:
            self.until(functools.partial(self._is_removed, extra))
            self.replicas.remove(extra)
            self._retire(extra)
        self.replicas.sort(key=lambda replica: baseline.index(replica.site))
        self._vacant.sort(key=lambda site: int(site.name.removeprefix("r")), reverse=True)

    def _is_removed(self, replica: Replica) -> bool:
        answers = [answer for _, answer in self.ask("members.remove", replica.address)]
        if refusals := [answer["say"] for answer in answers if answer.get("refused")]:
            raise RuntimeError(refusals[0])
        return any(answer.get("done") for answer in answers)

    def _is_healthy(self) -> bool:
        views = [status for _, status in self.ask("status")]
        members = {replica.address for replica in self.replicas}
        agreed = all(view["leader"] == views[0]["leader"] and set(view["servers"]) == members for view in views)
        return len(views) == len(members) and agreed and bool(views[0]["leader"])

    def _start_new_group(self) -> None:
        for replica in self.replicas:
            self._retire(replica)
        baseline = self._baselines[-1]
        self._vacant = [site for site in self._vacant if site not in baseline]
        self.replicas[:] = [self._replica(next(self._numbers), site, "") for site in baseline]
        self.terms.formed_with = self.address
        self.start()
        self.until(self._is_healthy)

    def _retire(self, replica: Replica) -> None:
        if replica.alive:
            replica.kill()
        replica.forget()
        self._vacant.append(replica.site)

    # --- inside

    def _ask_each(self, servers: list[str], question: str, about: tuple[object, ...], timeout_s: float) -> list[Any]:
        settings = config.Settings(servers=tuple(servers), secret=self.terms.secret_file)
        return ask_each(settings, servers, question, about, timeout_s)

    def _site(self, name: str) -> Site:
        return Loopback(name)

    def _replica(self, number: int, site: Site, joins: str) -> Any:
        return Replica(self.terms, number, site, joins)

    def _add(self, joins: str = "") -> Any:
        replica = self._replica(next(self._numbers), self._free_site(), joins)
        self.replicas.append(replica)
        return replica

    def _free_site(self) -> Site:
        return self._vacant.pop() if self._vacant else self._site(f"r{len(self.replicas) + 1}")

    def _choose(self, action: str, replicas: Sequence[Replica | str], *, alive: bool) -> list[Replica]:
        chosen = [self.find(one) for one in replicas] or [one for one in self.replicas if one.alive is alive]
        self._note(action, chosen)
        return chosen

    def _note(self, action: str, replicas: Sequence[Replica]) -> None:
        if replicas:
            self.deeds.append(" ".join([action, *(replica.name for replica in replicas)]))

    def _signal_and_wait(self, action: str, number: int, replicas: Sequence[Replica | str]) -> list[int]:
        chosen = self._choose(action, replicas, alive=True)
        for replica in chosen:
            replica.signal(number)
            replica.signal(signal.SIGCONT)
        return [replica.wait() for replica in chosen]


def _addresses_of(replicas: Sequence[Any]) -> str:
    """The addresses of the running replicas, for a learner's `--join`."""
    return ",".join(replica.address for replica in replicas if replica.alive)
