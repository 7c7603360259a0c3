# SPDX-License-Identifier: Apache-2.0
"""Defines the plugin's hooks around each test, and its fixtures. They run in every process that runs tests.

Each test normally gets a namespace of its own. The exception is a *lasting user* of the group: a fixture of a wider
scope, or imports whose calls cannot be replayed. Its objects must outlive a test, so the tests share its namespace.
`Namespaces` makes that choice.

A test that stops or disturbs replicas first takes *control* of the group. Only one test has control at a time, and the
group is restored afterwards.

These further words occur here:

- The *starting process* is the one that the user has started. It owns the group, and the workers of pytest-xdist reach
  that through a `RemoteGroup`.
- With `--dist=each`, all workers run each test together. They are then in *lockstep* (see `lockstep`).
- A *nemesis* injects faults into the group while a test runs (see `testing.nemesis`). In lockstep, the workers share
  one, which runs in the starting process for as long as any of them is in the test's body.
- The calls that modules have made at import are *replayed* in each test's namespace, so that the test finds the state
  that they left (see `isolation`).
- A *leftover* is a hold or a wait that outlasts its test.
- A *caveat* is a reason why a test may have shown less than it seems to, such as a kind of fault that never struck.
"""

import functools
import os
import time
import uuid
from collections import Counter
from collections.abc import Generator, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from typing import Any, Final, TypedDict

import pytest

import dthreading
from dthreading._client.session.calls import OWN_GROUP
from dthreading._client.transport import runtime
from dthreading.testing import NotHere, nemesis
from dthreading.testing.groups import Group
from dthreading.testing.machines import Machines
from dthreading.testing.plugin import reports
from dthreading.testing.plugin.group_server import GroupServer
from dthreading.testing.plugin.isolation import NO_NAMESPACE, Isolation
from dthreading.testing.plugin.lockstep import BARRIER, Lockstep
from dthreading.testing.plugin.remote import RemoteGroup
from dthreading.testing.plugin.wait_timeouts import Wait, awaited_waits_limited
from dthreading.wire.limits import NAME_BYTES_MAX

GROUP_FIXTURE: Final = "dthreading_group"

# --- Choosing namespaces


class Namespaces:
    """Moves `isolation` between namespaces, whose names all begin with `prefix`."""

    def __init__(self, isolation: Isolation, prefix: str) -> None:
        self._isolation = isolation
        self._prefix = prefix
        self._lasting_fixtures: set[pytest.FixtureDef[object]] = set()
        self._has_lasting_imports = False

    @property
    def _has_lasting_users(self) -> bool:
        return self._has_lasting_imports or bool(self._lasting_fixtures)

    def name_for(self, description: str) -> str:
        """Returns the namespace for a test or scope. A description that is too long is replaced by its hash."""
        name = (self._prefix + description).rstrip()  # a client refuses a space at the end of the variable
        if len(name.encode()) <= NAME_BYTES_MAX:
            return name
        return f"{self._prefix}{uuid.uuid5(uuid.NAMESPACE_URL, description)}"

    def begin_imports(self) -> None:
        """Enters the namespace in which the tests are collected."""
        self._isolation.enter(self.name_for("imports"))

    def end_imports(self) -> None:
        """Leaves the namespace of the imports, if their calls can be replayed."""
        can_replay = self._isolation.end_imports()
        if can_replay:
            self._isolation.enter(NO_NAMESPACE)
        else:
            self._has_lasting_imports = True

    def begin_test(self, namespace: str) -> None:
        """Enters the test's own namespace, unless there are lasting users."""
        if not self._has_lasting_users:
            self._isolation.enter(namespace)

    def end_test(self, *, has_leftovers: bool) -> None:
        """Leaves the namespace or, if the next test shares it, releases what this test has left behind."""
        if not self._has_lasting_users:
            self._isolation.enter(NO_NAMESPACE)
        elif has_leftovers:
            self._isolation.release_leftovers()

    @contextmanager
    def setting_up(self, fixture: pytest.FixtureDef[object], node_id: str, teardown: ExitStack) -> Iterator[None]:
        """Encloses the setup of a fixture that spans several tests.

        The setup gets a namespace for the fixture's scope, unless the current namespace is already in use. Whether the
        fixture needs one is known only afterwards. If it has requested or used the group, it is a lasting user until
        `teardown` closes. Otherwise the process returns to its former namespace.
        """
        former_namespace = self._isolation.namespace
        is_in_use = self._has_lasting_users or self._isolation.use_count > 0
        if not is_in_use:
            self._isolation.enter(self.name_for(f"{fixture.scope} {node_id}"))
        former_use_count = self._isolation.use_count
        yield
        if GROUP_FIXTURE in fixture.argnames or self._isolation.use_count > former_use_count:
            self._lasting_fixtures.add(fixture)
            teardown.callback(self._lasting_fixtures.discard, fixture)
            self._isolation.ignore_present_leftovers()
        elif not self._has_lasting_users:
            self._isolation.enter(former_namespace)


# --- The hooks and fixtures

BARRIER_S: Final = 120.0
"""The timeout of the workers' barrier; a longer wait means that a worker hangs."""


class RunSettings(TypedDict):
    """The settings that the starting process gives to each process that runs tests."""

    control: str
    """The path of the `GroupServer`'s socket; empty if there is none."""
    environment: dict[str, str]
    """The variables that lead a client to the group."""
    run: str
    """The run's namespace. The namespaces of its tests begin with it."""
    dist: str
    """The mode of pytest-xdist; empty without workers."""
    first: bool
    """Whether this is the first of the workers that run the same test."""


@dataclass
class _Attempt:
    """The state of the test that is running."""

    namespace: str = ""
    """The test's own namespace, which it does not enter if it has to share another (see `Namespaces`)."""
    has_control: bool = False
    log_offsets: dict[str, int] = field(default_factory=dict)
    """The length of each replica's log when the test took control."""
    needs_restore: bool = False
    """Whether a fixture of a wider scope that may have changed the group has ended."""
    failed: bool = False
    has_ended: bool = False
    machines: Machines | None = None
    nemeses: list[nemesis.Striker] = field(default_factory=list)
    """The nemeses that the test has begun in this process."""
    has_passed_shared_nemesis: bool = False
    """Whether the test's body has passed under the nemesis of all workers, which may have gone on afterwards."""
    unused_kinds: list[str] = field(default_factory=list)
    """The kinds of faults that never struck. They are known after the teardown."""


class Tests:
    """The hooks and fixtures of one process that runs tests.

    Args:
        config: pytest's configuration.
        isolation: switches this process between namespaces.
        group: the run's group.
        arbiter: the object whose `in_hand` gives the group to one test at a time.
        settings: the settings of this process.

    """

    def __init__(
        self,
        config: pytest.Config,
        isolation: Isolation,
        group: Group | RemoteGroup,
        arbiter: Group | GroupServer | RemoteGroup,
        settings: RunSettings,
    ) -> None:
        self.group = group
        self._arbiter = arbiter
        self._isolation = isolation
        self._settings = settings
        self._seed: int | None = config.option.nemesis_seed
        self._config = config
        self._pid = os.getpid()
        workerinput = getattr(config, "workerinput", {})  # only a worker of pytest-xdist has it
        worker: str = workerinput.get("workerid", "")
        self._worker_count = int(workerinput.get("workercount", 1))
        self._namespaces = Namespaces(isolation, _namespace_prefix(settings, worker))
        self._lockstep: Lockstep | None = None
        """None unless all workers run each test."""
        if settings["dist"] == "each":
            assert isinstance(group, RemoteGroup)
            self._lockstep = Lockstep(group, worker, isolation.waits)
        self._attempt_counts: Counter[str] = Counter()
        """How often each test has run here; plugins may rerun tests."""
        self._group_fixture: pytest.FixtureDef[object] | None = None
        """The fixture `dthreading_group`, remembered so that a forked child can replace its cached value."""
        self._wide_fixtures: set[pytest.FixtureDef[object]] = set()
        """The fixtures that are set up, and that span several tests."""
        self._current = _Attempt()
        self._cleanup = ExitStack()
        """The actions to run at the end of each test."""
        isolation.environment.set_group_variables(settings["environment"])
        self._namespaces.begin_imports()

    # --- the course of a test

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        if self._lockstep is not None:
            self._lockstep.number_tests(session.items)
        self._namespaces.end_imports()

    @pytest.hookimpl(optionalhook=True, tryfirst=True)
    def pytest_timeout_set_timer(self, item: pytest.Item) -> None:
        """Waits for workers that are still in earlier tests, before pytest-timeout starts this test's timer.

        With its option `func_only`, pytest-timeout calls this hook only after the test's setup, which has waited for
        the workers already.
        """
        has_begun = self._attempt_counts[item.nodeid] > 0  # as with `func_only`
        if self._lockstep is not None and _needs_control(item) and not has_begun:
            self._lockstep.begin(item, attempt_number=1)
            self._lockstep.gather(item)

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> Generator[None]:
        """Enters the test's namespace, and takes control of the group if the test asks for it."""
        if self._pid != os.getpid():
            self._follow_fork()
        self._attempt_counts[item.nodeid] += 1
        attempt_number = self._attempt_counts[item.nodeid]
        self._current = _Attempt(self._namespaces.name_for(f"{item.nodeid} {attempt_number}"))
        self._isolation.waits.counts.clear()
        nemesis.observers[:] = [self._current.nemeses.append]
        if self._lockstep is not None:
            self._join_other_workers(self._lockstep, item, attempt_number)
        if _needs_control(item):
            if self._lockstep is not None:
                self._lockstep.gather(item)  # faults must not hit workers that are still in an earlier test
            self._take_control(item)
        self._namespaces.begin_test(self._current.namespace)
        with _skip_if_not_here():
            return (yield)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_call(self, item: pytest.Item) -> Generator[None]:
        """Runs the test, under its nemesis if it has one."""
        with _skip_if_not_here(), ExitStack() as stack:
            if mark := item.get_closest_marker("nemesis"):
                stack.enter_context(self._under_nemesis(item, mark))
            yield
            if self._current.machines is not None:
                self._current.machines.check()

    @contextmanager
    def _under_nemesis(self, item: pytest.Item, mark: pytest.Mark) -> Iterator[None]:
        how: dict[str, Any] = {"seed": self._seed, **mark.kwargs}
        if self._lockstep is None:
            with nemesis.Nemesis(self.group, *mark.args, **how):
                yield
            return
        # The workers of a test share one group, and so one nemesis.
        with self._lockstep.group.under_nemesis(item.nodeid, self._attempt_counts[item.nodeid], mark.args, how):
            yield
        self._check_shared_nemesis(self._lockstep, item)
        self._current.has_passed_shared_nemesis = True

    def _check_shared_nemesis(self, lockstep: Lockstep, item: pytest.Item) -> list[str]:
        """Calls `SharedNemesis.check` in the starting process."""
        return list(lockstep.group.request("check_nemesis", item.nodeid, self._attempt_counts[item.nodeid]))

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_teardown(self, item: pytest.Item) -> Generator[None]:
        """Fails the test if it has left holds or waits behind, and cleans up for the next one."""
        requested = _requested_fixtures(item)
        leftovers: list[str] = []
        try:
            try:
                yield
            finally:
                if item.get_closest_marker("leaves_locks"):
                    self._isolation.ignore_present_leftovers()
                else:
                    # The nemesis of all workers goes on until the last of them has returned.
                    under_faults = self._lockstep is not None and item.get_closest_marker("nemesis") is not None
                    leftovers = self._isolation.report_leftovers(under_faults=under_faults)
            if leftovers:
                pytest.fail("\n".join(leftovers), pytrace=False)
        finally:
            self._end_test(item, has_group=GROUP_FIXTURE in requested, has_leftovers=bool(leftovers))

    def _end_test(self, item: pytest.Item, *, has_group: bool, has_leftovers: bool) -> None:
        """Restores the group if the test may have changed it, and prepares the namespace for the next test."""
        self._current.has_ended = True
        may_have_changed_group = has_group or self._current.needs_restore
        if may_have_changed_group and not self._current.has_control:
            self._take_control(item)  # giving control back restores the group
        self._cleanup.close()
        self._namespaces.end_test(has_leftovers=has_leftovers)
        self._end_faults(item)

    def _end_faults(self, item: pytest.Item) -> None:
        """Records which kinds of faults never struck, and waits for the end of the nemesis that all workers share.

        That nemesis goes on while any worker is in the test's body. Without the wait, its faults would hit this
        worker's next test. The wait is the last step of a test, since the other workers may need what this one's
        fixtures and session have held.

        A nemesis that is still running, such as one that a fixture of a wider scope has begun, may yet use its other
        kinds. So only those that have ended are checked.
        """
        ended = [one for one in self._current.nemeses if one._is_over]  # noqa: SLF001 - a fixture's may go on
        self._current.unused_kinds = nemesis.unused_kinds(ended)
        if self._lockstep is not None and item.get_closest_marker("nemesis"):
            self._lockstep.wait_for_others()
            if not self._isolation.has_lasting_holds:  # another worker's body may be waiting for those
                attempt = self._attempt_counts[item.nodeid]
                is_limited = bool(self._wide_fixtures)  # they may hold what the group does not show, such as a file
                self._lockstep.group.request("wait_for_nemesis", item.nodeid, attempt, is_limited=is_limited)
            if self._current.has_passed_shared_nemesis:
                self._current.unused_kinds += self._check_shared_nemesis(self._lockstep, item)

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(
        self, fixturedef: pytest.FixtureDef[object], request: pytest.FixtureRequest
    ) -> Generator[None, object, object]:
        """Sets up a fixture. If it spans several tests, its objects and the group's members are kept for as long."""
        if fixturedef.argname == GROUP_FIXTURE:
            self._group_fixture = fixturedef
        if fixturedef.scope == "function" or fixturedef is self._group_fixture:
            return (yield)
        has_group = GROUP_FIXTURE in fixturedef.argnames
        teardown = ExitStack()
        fixturedef.addfinalizer(teardown.close)  # added first, so it runs after the fixture's own teardown
        self._wide_fixtures.add(fixturedef)
        teardown.callback(self._wide_fixtures.discard, fixturedef)
        with self._namespaces.setting_up(fixturedef, request.node.nodeid, teardown):
            former_members = self.group.address if has_group else ""
            value = yield
            self._isolation.environment.save_project_settings()
            if has_group:
                self._keep_group_changes(former_members, teardown)
        return value

    def _keep_group_changes(self, former_members: str, teardown: ExitStack) -> None:
        """Keeps the members that a fixture has set up until `teardown` closes, and has the group restored then."""
        teardown.callback(self._request_restore)
        if self.group.address != former_members:
            self.group.keep_members()
            teardown.callback(lambda: self.group.drop_members())  # noqa: PLW0108 - a fork may replace `self.group`

    def _request_restore(self) -> None:
        self._current.needs_restore = True

    def _join_other_workers(self, lockstep: Lockstep, item: pytest.Item, attempt_number: int) -> None:
        """Announces the test to the other workers. Until it ends, a wait for a worker that has left is interrupted."""
        lockstep.begin(item, attempt_number)
        self._cleanup.callback(lambda: lockstep.leave(failed=self._current.failed))
        self._cleanup.enter_context(self._isolation.waits.checked_by(lockstep.departure_error))

    def _take_control(self, item: pytest.Item) -> None:
        """Waits for control of the group, and keeps it until the end of the test."""
        self._cleanup.enter_context(self._arbiter.in_hand(item.nodeid))
        self._current.has_control = True
        self._current.log_offsets = {replica.name: len(replica.log()) for replica in self.group.replicas}

    def _follow_fork(self) -> None:
        """Switches to a `RemoteGroup` in a child of pytest-forked, since only the parent can control the replicas."""
        self._pid = os.getpid()
        self.group = RemoteGroup(self._settings["control"])
        self._arbiter = self.group
        if self._lockstep is not None:
            self._lockstep.group = self.group
        fixture = self._group_fixture
        if fixture is not None and fixture.cached_result is not None:
            # pytest has cached the parent's group as the fixture's (value, key, error).
            _, cache_key, _ = fixture.cached_result
            fixture.cached_result = self.group, cache_key, None

    # --- failures

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(
        self, item: pytest.Item, call: pytest.CallInfo[None]
    ) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        """Hides our frames in a failure's traceback, and adds what happened to the group and the machines.

        The report of a test that has passed gets the timeline only if pytest will show it.
        """
        if call.excinfo is None:
            report = yield
            setattr(report, reports.CAVEATS, self._caveats(call.when) + self._other_group())
            if call.when == "call" and self._current.machines is not None and reports.shows_passes(self._config):
                report.sections.append((reports.TITLE, self._current.machines.story()))
            return report
        with ExitStack() as stack:
            if getattr(call.excinfo.value, "pytrace", True):  # `pytest.fail(pytrace=False)` shows no frames anyway
                stack.enter_context(reports.our_frames_hidden())
            report = yield
        setattr(report, reports.CAVEATS, self._other_group())
        if report.failed and call.when != "teardown":
            self._current.failed = True
            if self._lockstep is not None:
                self._lockstep.fail()
            report.sections += [(title, text) for title, text in self._report_sections(item) if text]
        return report

    def pytest_keyboard_interrupt(self) -> None:
        if self._current.machines is not None and not self._current.has_ended:
            reports.print_timeline(self._config, self._current.machines)

    def _caveats(self, phase: str) -> list[str]:
        """Returns the reasons why the test may have shown nothing, as far as this phase tells."""
        if phase == "call" and self._current.machines is not None:
            is_verbose = self._config.option.verbose > 0
            return self._current.machines._caveats(verbose=is_verbose)  # noqa: SLF001 - not for users
        if phase == "teardown" and self._current.unused_kinds:
            return [f"it ended before its nemesis had struck with {', '.join(self._current.unused_kinds)}"]
        return []

    def _other_group(self) -> list[str]:
        """Returns a caveat if the process uses none of the run's servers, as when a test has cleared its variables."""
        client = runtime.clients.get(OWN_GROUP)
        ours = self._settings["environment"]["DTHREADING_SERVERS"].split(",")
        if not isinstance(client, runtime.Client) or set(ours) & set(client.settings.servers):
            return []
        return [reports.LEFT_GROUP + (",".join(client.settings.servers) or "the embedded group")]

    def _report_sections(self, item: pytest.Item) -> Iterator[tuple[str, str]]:
        """Yields the title and the text of each section to add to a failure's report."""
        if self._current.machines is not None:
            yield reports.TITLE, self._current.machines.story()
        # Where all workers run each test, the actions that a test without the group finds are those of another test.
        may_have_acted = self._current.has_control or GROUP_FIXTURE in _requested_fixtures(item)
        if may_have_acted or self._lockstep is None:
            yield "What was done to the group", reports.actions_line(self.group.deeds)
        if not self._current.has_control:
            return
        for replica in self.group.replicas:
            logged = replica.log()[self._current.log_offsets.get(replica.name, 0) :]
            yield f"Log of the replica {replica.name}", reports.log_tail(logged)

    # --- fixtures

    @contextmanager
    def machines(self) -> Iterator[Machines]:
        """Machines whose programs use the test's namespace in the run's group."""
        if not self._settings["first"]:
            pytest.skip("only the first worker runs a test that uses machines")
        environment = {**self._settings["environment"], "DTHREADING_SERVERS": self.group.address}
        with Machines(environment, seed=self._seed) as machines:
            self._current.machines = machines
            with (
                self._isolation.waits.checked_by(functools.partial(_timeout_error, machines)),
                awaited_waits_limited(lambda: machines.timeout, functools.partial(_overdue, machines)),
            ):
                yield machines

    def worker_lock(self) -> dthreading.Lock:
        """A lock that all workers of the run share, whichever test they are in."""
        lock = dthreading.Lock(name="worker_lock")
        self._isolation.resolve(lock._dthreading_impl.share(), self._settings["run"])
        return lock

    def worker_barrier(self) -> dthreading.Barrier:
        """A barrier of all workers, which run the same test together with --dist=each."""
        dist = self._settings["dist"]
        if dist not in {"", "each"}:
            pytest.fail(
                f"with --dist={dist} one worker runs this test and would wait for the others for ever:"
                " worker_barrier needs --dist=each",
                pytrace=False,
            )
        barrier = dthreading.Barrier(self._worker_count, timeout=BARRIER_S, name=BARRIER)
        # Each test has its own barrier even while tests share a namespace, since a test may break the barrier.
        self._isolation.resolve(barrier._dthreading_impl.share(), self._current.namespace)
        return barrier


def _namespace_prefix(settings: RunSettings, worker: str) -> str:
    if settings["dist"] == "each":  # the workers of a test share its objects
        return f"{settings['run']}: "
    return f"{settings['run']}: {worker} "  # another worker may have died in the same test, and left state behind


def _needs_control(item: pytest.Item) -> bool:
    """Whether the test declares that it may disturb the replicas."""
    return GROUP_FIXTURE in getattr(item, "fixturenames", ()) or item.get_closest_marker("nemesis") is not None


def _requested_fixtures(item: pytest.Item) -> Sequence[str]:
    """The names of the test's fixtures. Unlike `item.fixturenames`, they include those from `getfixturevalue`."""
    request = getattr(item, "_request", None)  # not every kind of item has one
    return getattr(request, "fixturenames", ())


def _timeout_error(machines: Machines, wait: Wait) -> Exception | None:
    """Returns the error for a wait that has no timeout of its own, once it has lasted for `machines.timeout`."""
    if wait.timeout is None and time.monotonic() - wait.since > machines.timeout:
        return _overdue(machines, wait.subject)
    return None


def _overdue(machines: Machines, subject: str) -> TimeoutError:
    return TimeoutError(f"this test has waited for {subject} for {machines.timeout:g} s (machines.timeout)")


@contextmanager
def _skip_if_not_here() -> Iterator[None]:
    """Turns NotHere into a skip."""
    try:
        yield
    except NotHere as reason:
        pytest.skip(f"{reports.SKIPPED}{reason}")
