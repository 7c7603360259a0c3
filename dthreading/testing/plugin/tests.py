# SPDX-License-Identifier: Apache-2.0
"""The plugin's part in each process that runs tests: each test's namespace, its control of the group, and fixtures."""

from __future__ import annotations

import functools
import os
import threading
import time
import uuid
from collections import Counter
from collections.abc import Generator, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from typing import Any, Final

import pytest

import dthreading
from dthreading.testing import NotHere
from dthreading.testing.machines import Machines
from dthreading.testing.nemesis import Nemesis
from dthreading.testing.plugin import reports
from dthreading.testing.plugin.isolation import Isolation
from dthreading.testing.plugin.parties import Gone
from dthreading.testing.plugin.remote import RemoteGroup
from dthreading.testing.plugin.wait_timeouts import Wait
from dthreading.wire.limits import NAME_BYTES_MAX

__all__ = ["Tests"]

BARRIER: Final = "worker_barrier"

BARRIER_S: Final = 120.0
"""The timeout of the workers' barrier; a longer wait means that a worker hangs."""

GRACE_S: Final = 2.0
"""How long a test may still wait after it has failed on another worker."""


class Tests:
    """The hooks and fixtures of one process that runs tests.

    Args:
        config: pytest's.
        isolation: of this process.
        group: the run's, or a `RemoteGroup`.
        arbiter: the object whose `in_hand` gives the group to one test at a time.
        given: the result of `Starter.given`.

    """

    def __init__(
        self, config: pytest.Config, isolation: Isolation, group: Any, arbiter: Any, given: dict[str, Any]
    ) -> None:
        self.group = group
        self._arbiter = arbiter
        self._isolation = isolation
        self._given = given
        self._seed: int | None = config.option.nemesis_seed
        self._pid = os.getpid()
        worker = getattr(config, "workerinput", {})
        self._worker: str = worker.get("workerid", "")
        self._workers = int(worker.get("workercount", 1))
        self._together: bool = given["dist"] == "each"
        self._order: dict[str, int] = {}
        self._runs: Counter[str] = Counter()
        """How often each test has run here; plugins may rerun tests."""
        self._wide_users: set[object] = set()
        """What outlives a test and uses the group: fixtures, or imports. All tests share one namespace meanwhile."""
        self._group_fixture: pytest.FixtureDef[Any] | None = None
        # Of the present test:
        self._own_namespace = ""
        self._cleanup = ExitStack()
        self._has_control = self._needs_restore = self._failed = False
        self._logged: dict[str, int] = {}
        self._machines: Machines | None = None
        isolation.set_group_variables(given["environment"])
        isolation.enter(self._namespace("imports"))

    # --- namespaces

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        """Called when all test modules are imported."""
        self._order = {item.nodeid: number for number, item in enumerate(session.items)}
        if self._isolation.end_imports():
            self._isolation.enter("")
        else:
            self._wide_users.add("imports")

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> Generator[None, None, None]:
        """Enters the test's namespace, and takes control of the group if the test asks for it."""
        if self._pid != os.getpid():
            self._follow_fork()
        self._runs[item.nodeid] += 1
        self._own_namespace = self._namespace(f"{item.nodeid} {self._runs[item.nodeid]}")
        self._has_control = self._needs_restore = self._failed = False
        self._machines = None
        self._isolation.waits.counts.clear()
        if self._together:
            self.group.tell("come", self._worker, self._order[item.nodeid], self._runs[item.nodeid])
            self._cleanup.callback(self._leave, for_good=True)
            self._cleanup.enter_context(self._isolation.waits.judged_by(self._judge_by_others))
        if "dthreading_group" in getattr(item, "fixturenames", ()) or item.get_closest_marker("nemesis"):
            if self._together:
                self.group.tell("gather", self._order[item.nodeid])
            self._take_control(item)
        if not self._wide_users:
            self._isolation.enter(self._own_namespace)
        with _skipping():
            return (yield)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_call(self, item: pytest.Item) -> Generator[None, None, None]:
        """Runs the test, under its nemesis if it has one."""
        with _skipping(), ExitStack() as stack:
            if mark := item.get_closest_marker("nemesis"):
                nemesis = Nemesis(self.group, *mark.args, **{"seed": self._seed, **mark.kwargs})
                if self._given["first"]:
                    stack.enter_context(nemesis)
            yield
            if self._machines is not None:
                self._machines.check()

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_teardown(self, item: pytest.Item) -> Generator[None, None, None]:
        """Fails the test if it has left holds or waits behind, and cleans up for the next one."""
        asked = getattr(getattr(item, "_request", None), "fixturenames", ())  # also by `getfixturevalue`
        left: list[str] = []
        try:
            try:
                yield
            finally:
                if item.get_closest_marker("leaves_locks"):
                    self._isolation.ignore_present_leftovers()
                else:
                    left = self._isolation.leftovers()
            if left:
                pytest.fail("\n".join(left), pytrace=False)
        finally:
            if not self._has_control and (self._needs_restore or "dthreading_group" in asked):
                self._take_control(item)
            self._cleanup.close()
            if not self._wide_users:
                self._isolation.enter("")
            elif left:
                self._isolation.give_back()

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(
        self, fixturedef: pytest.FixtureDef[Any], request: pytest.FixtureRequest
    ) -> Generator[None, Any, Any]:
        """Watches fixtures of a wider scope, which may use the group, change it, or start programs that use it."""
        if fixturedef.argname == "dthreading_group":
            self._group_fixture = fixturedef
        if fixturedef.scope == "function" or fixturedef is self._group_fixture:
            return (yield)
        isolation, has_group = self._isolation, "dthreading_group" in fixturedef.argnames
        present = isolation.namespace
        if not self._wide_users and not isolation.calls:
            isolation.enter(self._namespace(f"{fixturedef.scope} {request.node.nodeid}"))
        calls = isolation.calls
        cleanup = ExitStack()
        fixturedef.addfinalizer(cleanup.close)  # the first one to be added is the last one to be called
        members = self.group.address if has_group else ""
        value = yield
        isolation.keep_settings()
        if has_group:
            cleanup.callback(setattr, self, "_needs_restore", True)
            if self.group.address != members:
                self.group.keep_members()
                cleanup.callback(lambda: self.group.drop_members())  # noqa: PLW0108 - a fork may replace `self.group`
        if has_group or isolation.calls > calls:
            self._wide_users.add(fixturedef)
            cleanup.callback(self._wide_users.discard, fixturedef)
            isolation.ignore_present_leftovers()
        elif not self._wide_users:
            isolation.enter(present)
        return value

    def _namespace(self, what: str) -> str:
        # Includes the worker's name unless all run the same tests: a worker that died may have left state there.
        prefix = f"{self._given['run']}: {'' if self._together else f'{self._worker} '}"
        if len((prefix + what).encode()) <= NAME_BYTES_MAX:
            return prefix + what
        return f"{prefix}{uuid.uuid5(uuid.NAMESPACE_URL, what)}"

    def _take_control(self, item: pytest.Item) -> None:
        self._cleanup.enter_context(self._arbiter.in_hand(item.nodeid))
        self._has_control = True
        self._logged = {replica.name: len(replica.log()) for replica in self.group.replicas}

    def _follow_fork(self) -> None:
        """Switches to a `RemoteGroup` in a child of pytest-forked, of which the replicas are not children."""
        self._pid = os.getpid()
        self.group = self._arbiter = RemoteGroup(self._given["control"])
        fixture = self._group_fixture
        if fixture is not None and fixture.cached_result is not None:
            fixture.cached_result = self.group, fixture.cached_result[1], None

    # --- failures

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(
        self, call: pytest.CallInfo[None]
    ) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        """Hides our frames in a failure's traceback, and adds what happened to the group and the machines."""
        if call.excinfo is None:
            return (yield)
        has_frames = getattr(call.excinfo.value, "pytrace", True)
        with reports.our_frames_hidden() if has_frames else nullcontext():
            report = yield
        if report.failed and call.when != "teardown":
            self._failed = True
            if self._together:
                self._leave(for_good=False)
            report.sections += [(title, text) for title, text in self._report_sections() if text]
        return report

    def _report_sections(self) -> Iterator[tuple[str, str]]:
        if self._machines is not None:
            yield "What happened on the machines", self._machines.story()
        yield "What was done to the group", reports.deeds_line(self.group.deeds)
        for replica in self.group.replicas if self._has_control else ():
            logged = replica.log()[self._logged.get(replica.name, 0) :]
            yield f"Log of the replica {replica.name}", reports.log_tail(logged)

    def _leave(self, *, for_good: bool) -> None:
        met = self._isolation.waits.counts[f"Barrier {BARRIER}"] if for_good else None
        self.group.tell("leave", self._worker, "has failed it" if self._failed else "has left it", self._failed, met)

    def _judge_by_others(self, wait: Wait) -> Exception | None:
        at_barrier = wait.thing == f"Barrier {BARRIER}"
        for gone in map(Gone._make, self.group.tell("gone", self._worker)):
            never_comes = at_barrier and gone.met is not None and gone.met < wait.number
            if never_comes or (gone.failed and time.monotonic() - wait.since > GRACE_S):
                kind = threading.BrokenBarrierError if at_barrier else AssertionError
                return kind(f"this test waits for {wait.thing}, and the worker {gone.worker} {gone.how}")
        return None

    # --- fixtures

    @contextmanager
    def machines(self) -> Iterator[Machines]:
        """Machines whose programs use the test's namespace in the run's group."""
        if not self._given["first"]:
            pytest.skip("one worker commands the machines of a test")
        group = {**self._given["environment"], "DTHREADING_SERVERS": self.group.address}
        with Machines(group, seed=self._seed) as self._machines:  # noqa: SIM117 - the one needs the other
            with self._isolation.waits.judged_by(functools.partial(_judge_by_timeout, self._machines)):
                yield self._machines

    def worker_lock(self) -> dthreading.Lock:
        """A lock that all workers of the run share, whichever test they are in."""
        lock = dthreading.Lock(name="worker_lock")
        self._isolation.resolve(lock, self._given["run"])
        return lock

    def worker_barrier(self) -> dthreading.Barrier:
        """A barrier of all workers, which run the same test together with --dist=each."""
        if self._given["dist"] not in {"", "each"}:
            pytest.fail(
                f"with --dist={self._given['dist']} one worker runs this test and would wait for the others for ever:"
                " worker_barrier needs --dist=each",
                pytrace=False,
            )
        barrier = dthreading.Barrier(self._workers, timeout=BARRIER_S, name=BARRIER)
        self._isolation.resolve(barrier, self._own_namespace)  # also where tests share a namespace: one may break it
        return barrier


def _judge_by_timeout(machines: Machines, wait: Wait) -> Exception | None:
    if wait.timeout is None and time.monotonic() - wait.since > machines.timeout:
        return TimeoutError(f"this test has waited for {wait.thing} for {machines.timeout:g} s (machines.timeout)")
    return None


@contextmanager
def _skipping() -> Iterator[None]:
    """Turns NotHere into a skip."""
    try:
        yield
    except NotHere as reason:
        pytest.skip(f"{reports.SKIPPED}{reason}")
