# SPDX-License-Identifier: Apache-2.0
"""A deletion is not a process's first use of its group, and yet keeps its order with the calls that follow it."""

import contextlib
import shutil
import signal
import socket
import textwrap
import threading

import pytest

from tests import silent_proxy
from tests.cluster import ROOT, Cluster
from tests.system.programs import PATIENCE_S, Program, Programs

LONG_LEASE_S = 600
HEAD = """
import multiprocessing, threading as plain
from dthreading._client.transport import runtime

group = threading.Group(os.environ["DTHREADING_SERVERS"], namespace="other") if os.environ.get("IN_GROUP") else None
LONG_NAME = 'jobs' * 200
named = group.name if group else str

def client():
    (only,) = runtime.clients.values()
    return only
"""
in_each_group = pytest.mark.parametrize("in_group", ["", "1"], ids=["own group", "Group"])


class ProxiedCluster(Cluster):
    def _make_site(self, name: str) -> silent_proxy.ProxiedSite:
        return silent_proxy.ProxiedSite(name)


@pytest.fixture
def cluster(request, monkeypatch):
    """A group of one, which is behind a proxy if the test has one."""
    monkeypatch.setattr(silent_proxy, "SilentProxy", HoldingProxy)
    with (ProxiedCluster if "proxy" in request.fixturenames else Cluster)(1) as one:
        yield one


@pytest.fixture
def start(cluster, tmp_path):
    with Programs(cluster.client_environment(DTHREADING_LEASE=str(LONG_LEASE_S)), tmp_path) as programs:
        yield lambda source, **more: programs(HEAD + textwrap.dedent(source), PYTHONPATH=ROOT, **more)


def wait_for_sessions(cluster: Cluster, count: int) -> None:
    cluster.until(lambda: [status["sessions"] for _, status in cluster.ask("status")] == [count])


class HoldingProxy(silent_proxy.SilentProxy):
    """Holds up the connection that carries the first long message after `hold`, until `is_released` is set."""

    def __init__(self, target_port: int) -> None:
        self.is_holding, self.is_released = threading.Event(), threading.Event()
        self._is_armed = False
        super().__init__(target_port)

    def hold(self, program: Program) -> None:
        """Let a program that has connected delete `LONG_NAME`, and wait until that call is held up."""
        program.hears("False")
        self._is_armed = True
        program.tell()
        assert self.is_holding.wait(PATIENCE_S), program.complaints()

    def _copy(self, source: socket.socket, target: socket.socket, _: int) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(silent_proxy.READ_BYTES):
                if self._is_armed and len(data) > 500:
                    self._is_armed = False
                    self.is_holding.set()
                    self.is_released.wait()
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)


@pytest.fixture
def proxy(cluster):
    holding = cluster.nodes[0].site.proxy
    yield holding
    holding.is_released.set()


@in_each_group
def test_configure_after_deletion_applies_and_leaves_one_session(cluster, start, in_group):
    source = """
        threading.delete(named("jobs"))
        threading.configure(lease=500, patience=7, on_lost=print)
        with threading.Lock(name=named("export")):
            settings = client().settings
            say(settings.lease, settings.patience, settings.effective_on_lost is print)
            told()
    """
    program = start(source, IN_GROUP=in_group)
    program.hears("500.0 7.0 True")
    wait_for_sessions(cluster, 1)
    program.tell()
    program.ends()


@in_each_group
def test_first_use_with_the_same_settings_continues_the_session_of_the_deletions(start, in_group):
    source = """
        threading.delete(named("jobs"))
        (session,) = [provisional.session for provisional in runtime._provisional.values()]
        threading.Event(name=named("done")).set()
        assert client().session == session
    """
    start(source, IN_GROUP=in_group).ends()


@pytest.mark.parametrize("in_group", ["", pytest.param("1", marks=pytest.mark.deep)], ids=["own group", "Group"])
def test_first_use_after_deletion_works_in_a_group_that_was_set_up_anew(cluster, start, in_group):
    source = """
        threading.delete(named("jobs"))
        (provisional,) = runtime._provisional.values()
        say("deleted")
        told()
        while not provisional.service.session.over:
            time.sleep(0.01)
        say("lost")
        told()
        threading.configure(lease=600)
        say(threading.Lock(name=named("export")).acquire())
    """
    program = start(source, IN_GROUP=in_group, DTHREADING_LEASE=4)
    program.hears("deleted")
    (node,) = cluster.nodes
    node.kill()
    program.tell()
    program.hears("lost")
    shutil.rmtree(node.data)
    node.start()
    program.tell()
    program.ends(says=("True",), complains=None)


def test_settings_of_a_deletion_outlast_a_local_group(start):
    source = """
        from dthreading.testing import local

        threading.configure(servers=os.environ["DTHREADING_SERVERS"])
        threading.delete("jobs")
        with local.group():
            threading.Event(name="done").set()
        assert not runtime.bind().embedded
    """
    start(source).ends()


def test_outage_does_not_end_a_process_that_has_only_deleted(cluster, start):
    source = """
        threading.configure(on_lost="exit", lease=4)
        say(threading.delete("jobs"))
        told()
        while not runtime._provisional[""].service.session.over:
            time.sleep(0.01)
        say("lost")
        told()
        say(threading.Lock(name="export").acquire(), client().settings.on_lost)
    """
    program = start(source)
    program.hears("False")
    cluster.pause(cluster.nodes[0])
    program.tell()
    program.hears("lost")
    cluster.resume(cluster.nodes[0])
    program.tell()
    program.ends(says=("True exit",), complains=None)


@in_each_group
def test_calls_with_new_settings_stay_behind_an_interrupted_deletion(cluster, start, proxy, in_group):
    source = """
        signal.signal(signal.SIGINT, signal.default_int_handler)
        say(threading.delete(named("jobs")))
        told()
        try:
            threading.delete(named(LONG_NAME))
        except KeyboardInterrupt:
            threading.configure(lease=500, patience=0.1)
        try:
            with threading.deadline(0.3):
                threading.Lock(name=named("export")).acquire()
        except threading.GroupUnreachable:
            say("unanswered")
        jobs = queue.Queue(name=named(LONG_NAME))
        jobs.put("next")
        say(client().settings.lease)
        told()
        say(jobs.qsize())
    """
    program = start(source, IN_GROUP=in_group)
    proxy.hold(program)
    program.signal(signal.SIGINT)
    program.hears("unanswered")
    proxy.is_released.set()
    program.hears("500.0")
    wait_for_sessions(cluster, 1)
    program.tell()
    program.ends(says=("1",), complains=None)


def test_signal_handler_may_make_the_first_use_during_a_deletion(cluster, start, proxy):
    source = """
        def handle(*_):
            say("handling")
            threading.configure(lease=500)
            threading.Event(name="stop").set()
        signal.signal(signal.SIGUSR1, handle)
        say(threading.delete("jobs"))
        told()
        say(threading.delete(LONG_NAME), threading.Event(name="stop").is_set())
        told()
    """
    program = start(source)
    proxy.hold(program)
    program.signal(signal.SIGUSR1)
    program.hears("handling")
    proxy.is_released.set()
    program.hears("False True")
    wait_for_sessions(cluster, 1)
    program.tell()
    program.ends(complains=None)


def test_deletions_in_threads_count_once_while_other_threads_make_the_first_use(cluster, start):
    start("for number in range(200): queue.Queue(name=f'jobs {number}').put(1)").ends()
    source = """
        from concurrent.futures import ThreadPoolExecutor
        with ThreadPoolExecutor(6) as deleters, ThreadPoolExecutor(4) as users:
            deletions = [deleters.submit(threading.delete, f"jobs {number}") for number in range(200)]
            deletions[20].result()
            threading.configure(lease=500)
            list(users.map(lambda name: threading.Event(name=name).set(), "abcd"))
        say(sum(deletion.result() for deletion in deletions), client().settings.lease)
        told()
    """
    program = start(source)
    program.hears("200 500.0")
    wait_for_sessions(cluster, 1)
    program.tell()
    program.ends()


def test_forked_child_has_its_own_provisional_client_and_ends_its_session(cluster, start):
    source = """
        def work():
            threading.delete("jobs")
            assert runtime._provisional[""].session not in (0, parents)

        threading.delete("jobs")
        parents = runtime._provisional[""].session
        child = multiprocessing.get_context("fork").Process(target=work)
        child.start()
        child.join()
        threading.Event(name="done").set()
        say(child.exitcode, client().session == parents)
        told()
    """
    program = start(source, PYTHONWARNINGS="ignore::DeprecationWarning")
    program.hears("0 True")
    wait_for_sessions(cluster, 1)
    program.tell()
    program.ends()
    wait_for_sessions(cluster, 0)


@pytest.mark.parametrize("interrupted", [pytest.param("deletion", marks=pytest.mark.deep), "first use"])
def test_hand_over_survives_an_interrupt_at_any_place(start, interrupted):
    source = """
        import itertools
        from tests.system.situations.interrupts import Interrupt

        def forget_clients():
            runtime._clients.popitem()[1].close()
            runtime._provisional.popitem()[1].close()

        threading.delete("jobs")  # these two load the modules
        queue.Queue(name="jobs").put(1)
        for step in itertools.count(1):
            forget_clients()
            name = f"jobs {step}"
            threading.configure(lease=500)
            threading.delete(name)
            interrupt = Interrupt(KeyboardInterrupt, step, set())
            if os.environ["INTERRUPTED"] == "deletion":
                interrupt.call(threading.delete, name)
            threading.configure(lease=400)
            if os.environ["INTERRUPTED"] == "first use":
                interrupt.call(lambda _: runtime.client(), None)
            jobs = queue.Queue(name=name)
            jobs.put("next")
            assert (jobs.qsize(), client().settings.lease) == (1, 400), interrupt
            if interrupt.left > 0:
                break
        assert step > 50, "too few places were interrupted"
    """
    start(source, INTERRUPTED=interrupted).ends()


@in_each_group
def test_late_configure_warns_once_of_each_setting_that_the_session_keeps(start, in_group):
    source = """
        threading.Event(name=named("begun")).set()
        threading.configure(lease=600, on_deadlock="raise")
        for lease in 60, 70:
            threading.configure(lease=lease, patience=2)
    """
    program = start(source, IN_GROUP=in_group, PYTHONWARNINGS="error")
    program.ends(complains="configure(lease=...) came after the first use")
    assert len(program.complaints().splitlines()) == 1


@in_each_group
def test_late_on_lost_is_refused_whole_unless_it_applies(start, in_group):
    source = """
        from dthreading._client.settings import config
        threading.configure(on_lost="interrupt")
        threading.Event(name=named("begun")).set()
        threading.configure(on_lost="interrupt")
        if not os.fork():  # a child has no session yet
            threading.configure(on_lost="exit")
            os._exit(0)
        assert os.wait()[1] == 0
        try:
            threading.configure(on_lost="exit", on_deadlock="raise")
        except RuntimeError as error:
            assert "before any lock or queue is used" in str(error)
        say(config.current().on_deadlock)
    """
    program = start(source, IN_GROUP=in_group, PYTHONWARNINGS="ignore::DeprecationWarning")
    program.ends(says=("raise" if in_group else "warn",))  # the session of a Group follows a new on_lost
