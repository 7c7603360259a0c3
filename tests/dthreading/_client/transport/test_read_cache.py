# SPDX-License-Identifier: Apache-2.0
"""Which reads of a real embedded group take a round trip, and that the others have the same results."""

import asyncio
import contextlib
import os
import signal
import socket
import subprocess
import sys
import time
import uuid
from unittest import mock

import pytest

import dthreading
import dthreading.asyncio
from dthreading._client.discovery import embedded
from dthreading._client.holds import records
from dthreading._client.session.calls import CHANGE
from dthreading._client.session.core import ClientSession
from dthreading._client.settings import config
from dthreading._client.transport import read_cache, runtime
from dthreading.coordination import usage
from dthreading.wire.kinds.containers import READ_AHEAD_BYTES_MAX
from dthreading.wire.shared_memory import CHECK_S
from tests.call_helpers import until
from tests.dthreading._client.discovery.embedded_programs import program
from tests.internals import target_of
from tests.tracing import interrupted_at


@pytest.fixture(scope="module", autouse=True)
def replica(tmp_path_factory):
    """The process of an embedded group that this one uses. The lease is so long that no keepalive interferes."""
    variables = {name: value for name, value in os.environ.items() if not name.startswith("DTHREADING_")}
    variables |= {"XDG_STATE_HOME": str(tmp_path_factory.mktemp("s")), "DTHREADING_NAMESPACE": "test"}
    config.unbind()
    with mock.patch.dict(os.environ, variables, clear=True), mock.patch.dict(runtime._clients, clear=True):
        dthreading.configure(lease=600)
        embedded.ensure_private_folder(embedded.directory())
        command = [sys.executable, "-m", "replicas.cli", "--embedded", embedded.directory(), "--idle-exit", "600"]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
            try:
                process.stdout.readline()
                yield process
            finally:
                runtime.client().close()
                process.kill()
                embedded._leave_to_parent()
                records.forget_all()
                config.unbind()


@pytest.fixture
def name():
    return uuid.uuid4().hex


@pytest.fixture
def stop(name):
    """An event whose `is_set` is reused."""
    event = dthreading.Event(name=name)
    until(lambda: not round_trips(event.is_set))
    return event


def round_trips(action):
    with mock.patch.object(ClientSession, "begin", autospec=True, side_effect=ClientSession.begin) as begin:
        action()
    return begin.call_count


def is_reused(event):
    time.sleep(2 * CHECK_S)
    return runtime.read_cache().find(target_of(event), "is_set", ()) is not None


@contextlib.contextmanager
def paused(process):
    process.send_signal(signal.SIGSTOP)
    os.waitpid(process.pid, os.WUNTRACED)
    try:
        yield
    finally:
        process.send_signal(signal.SIGCONT)


@pytest.mark.parametrize(
    ("make", "read", "change"),
    [
        (dthreading.Event, lambda x: x.wait(0), lambda x: x.set()),
        (dthreading.Dict, lambda x: x.get("a"), lambda x: x.update(a=1)),
        (dthreading.Dict, dict, lambda x: x.increment("a")),
        (dthreading.List, len, lambda x: x.append(1)),
        (dthreading.Set, lambda x: 1 in x, lambda x: x.add(1)),
        (dthreading.Namespace, lambda x: hasattr(x, "a"), lambda x: setattr(x, "a", 1)),
        (lambda name: dthreading.Value("i", 0, lock=False, name=name), lambda x: x.value, lambda x: x.increment()),
        (lambda name: dthreading.Array("i", 1, lock=False, name=name), sum, lambda x: x.__setitem__(0, 1)),
        (dthreading.asyncio.Event, lambda x: x.is_set(), lambda x: x.set()),
        (dthreading.asyncio.Dict, lambda x: asyncio.run(x.get("a")), lambda x: asyncio.run(x.set("a", 1))),
    ],
)
def test_read_is_reused_until_its_object_changes(make, read, change, name):
    shared, other = make(name=name), make(name=name)
    read(other)
    until(lambda: not round_trips(lambda: read(shared)))
    assert not read(shared)
    change(other)
    assert read(shared)


def test_read_is_reused_while_other_objects_change_and_a_thread_waits(background):
    stop, other, done = dthreading.Event(name="stop"), dthreading.Dict(name="other"), dthreading.Event(name="done")
    waiter = background(done.wait)
    until(lambda: not round_trips(stop.is_set) and runtime.client()._service.session.count_in_use())
    other["a"] = 1
    assert is_reused(stop)
    done.set()
    assert waiter.result()


@pytest.mark.parametrize(
    ("make", "wait"),
    [
        (dthreading.Event, lambda event, seconds: event.wait(seconds)),
        (dthreading.asyncio.Event, lambda event, seconds: asyncio.run(asyncio.wait_for(event.wait(), seconds))),
    ],
)
def test_wait_takes_no_round_trip_until_the_event_is_cleared(make, wait, name):
    gate, other = make(name=name), dthreading.Event(name=name)
    other.set()
    until(lambda: not round_trips(lambda: wait(gate, 600)))
    assert wait(gate, 600)
    other.clear()
    passed = False
    with contextlib.suppress(TimeoutError):
        passed = wait(gate, 0.01)
    assert not passed


@pytest.mark.parametrize("is_awaited", [False, True])
def test_reused_wait_writes_pending_changes_first(is_awaited, stop, name):
    gate = dthreading.asyncio.Event(name=name)
    wait = (lambda: asyncio.run(gate.wait())) if is_awaited else stop.wait
    jobs = dthreading.Dict(job={}, name=f"{name}-jobs")
    stop.set()
    log = jobs["job"]["log"] = []
    until(lambda: not round_trips(wait))
    log.append("finished")
    assert round_trips(wait)
    assert not round_trips(wait)


def test_wait_that_a_pulse_has_ended_is_not_reused(stop, background):
    waiter = background(stop.wait)
    until(lambda: usage(stop).waiting)
    stop.set()
    stop.clear()
    assert waiter.result()
    assert not stop.is_set()
    assert not stop.wait(0.01)


def test_each_read_gets_a_copy_of_its_own(name):
    shared = dthreading.Dict(a=[1], name=name)
    until(lambda: not round_trips(shared.copy))
    shared.copy()["a"].append(2)
    assert shared.copy() == {"a": [1]}


def test_answer_is_not_kept_if_the_object_changed_during_the_call(stop):
    cache, read = runtime.read_cache(), (target_of(stop), "is_set", ())
    expected, answer = cache.expect(*read), cache.find(*read)
    stop.set()
    cache.store(expected, answer)
    assert stop.is_set()


def test_no_read_overtakes_a_change_that_is_not_awaited(stop, replica, name):
    async def main():
        other = dthreading.asyncio.Event(name=f"other {name}")
        with paused(replica):
            sent = other.set()
            assert not is_reused(stop)
        await sent

    asyncio.run(main())


def test_no_read_overtakes_an_interrupted_change(stop, replica):
    client = runtime.client()
    with paused(replica):
        client.leave(client.begin(target_of(stop), "set", (), CHANGE))
        assert not is_reused(stop)


def test_no_read_overtakes_a_one_way_call(stop, replica):
    client = runtime.client()
    with paused(replica):
        assert client.send_one_way(target_of(stop), "set", (), CHANGE, client.session)
        assert not is_reused(stop)
    assert stop.is_set()


def test_answer_is_not_reused_after_the_lease(stop, monkeypatch):
    monkeypatch.setattr(runtime.read_cache(), "_clock", lambda: time.monotonic() + 10**9)
    assert not is_reused(stop)


@pytest.mark.parametrize("unread", [b"", b"an answer"])
def test_answer_is_not_reused_after_a_death_that_the_service_thread_has_missed(stop, monkeypatch, unread):
    cache, (ours, replicas) = runtime.read_cache(), socket.socketpair()
    link = object.__new__(type(cache._link))
    link.socket, link.broken, link._is_ours = ours, None, lambda: True
    monkeypatch.setattr(cache, "_link", link)
    with ours, replicas:
        ours.setblocking(False)
        assert is_reused(stop)
        replicas.send(unread)
        replicas.close()
        assert not is_reused(stop)


def test_cache_keeps_to_its_limit(monkeypatch, name):
    monkeypatch.setattr(read_cache, "READ_CACHE_BYTES_MAX", 50_000)
    shared = dthreading.Dict(dict.fromkeys(range(20), bytes(10_000)), name=name)
    until(lambda: not round_trips(lambda: shared[0]))
    for key in range(20):
        assert len(shared[key]) == 10_000
    assert 0 < len(runtime.read_cache()._answers) < 5
    assert [round_trips(shared.copy) for _ in range(2)] == [1, 1]


def test_interrupted_read_leaves_no_wrong_answer(name):
    shared = dthreading.Dict(a=0, name=name)
    until(lambda: not round_trips(lambda: shared["a"]))
    for step in range(1, 1000):
        shared["a"] = step
        if not interrupted_at(step, lambda: (shared["a"], shared["a"]), {read_cache.__file__}):
            break
        assert shared["a"] == step
    assert step > 20


def test_awaited_read_lets_other_tasks_run_and_can_be_cancelled(name):
    async def main():
        reading = asyncio.create_task(shared.get("a"))
        await asyncio.sleep(0)
        assert reading.cancel()
        await asyncio.wait([reading])
        assert reading.cancelled()

    shared = dthreading.asyncio.Dict(name=name)
    until(lambda: not round_trips(lambda: asyncio.run(shared.get("a"))))
    assert not round_trips(lambda: asyncio.run(main()))


@pytest.mark.deep  # needs the `dev` extra
def test_loop_of_reads_lets_other_greenlets_run():
    pytest.importorskip("gevent")
    with program("""
        import gevent.monkey; gevent.monkey.patch_all()
        import dthreading
        from dthreading._client.transport import runtime
        stop = dthreading.Event(name="stop of greenlets")
        while stop.is_set() or not (runtime.read_cache() and runtime.read_cache()._check_at):
            pass
        gevent.spawn_later(0.01, stop.set)
        while not stop.is_set():
            pass
        print("stopped")
    """) as process:
        try:
            assert process.communicate(timeout=120) == ("stopped\n", "")
        finally:
            process.kill()


def cached_dict(content, name):
    shared = dthreading.Dict(content, name=name)
    until(lambda: not round_trips(lambda: len(shared)))
    return shared


@pytest.mark.parametrize(("size", "key_of"), [(3000, str), (3000, float), (40_000, int)])
def test_loop_over_keys_reads_ahead(size, key_of, name):
    """The largest exceeds the cache."""
    content, found = {key_of(number): number for number in range(size)}, {}
    shared = cached_dict(content, name)
    assert round_trips(lambda: found.update((key, shared[key]) for key in shared)) < size / 20
    assert found == content


def test_awaited_loop_over_keys_reads_ahead(name):
    async def main():
        assert [await shared.get(key) for key in range(1000)] == list(range(1000))

    shared = dthreading.asyncio.Dict({key: key for key in range(1000)}, name=name)
    assert round_trips(lambda: asyncio.run(main())) < 200


def test_entry_that_was_read_ahead_is_not_used_after_a_change(name):
    shared = cached_dict(dict.fromkeys(range(100), "old"), name)
    assert round_trips(lambda: [shared[key] for key in range(50)]) < 50
    with program(f"import dthreading; d = dthreading.Dict(name={name!r}); d[50] = 'new'; del d[51]") as writer:
        assert writer.wait() == 0
    assert [shared.get(key) for key in (50, 51, 52)] == ["new", None, "old"]


def test_entries_are_not_kept_if_the_dict_changed_while_they_were_read(name, monkeypatch):
    def change_and_keep(*arguments):
        shared[40] = "new"
        keep(*arguments)

    shared = cached_dict(dict.fromkeys(range(100), "old"), name)
    keep = runtime.read_cache().store_entries
    monkeypatch.setattr(runtime.read_cache(), "store_entries", change_and_keep)
    assert [shared[key] for key in range(41)][-1] == "new"


def test_reading_ahead_keeps_to_its_limit_in_bytes(name):
    shared = cached_dict(dict.fromkeys(range(32), b"") | dict.fromkeys(range(32, 64), bytes(50_000)), name)
    runtime.read_cache()._bytes = 0
    assert [shared[key] for key in range(32)] == [b""] * 32
    assert 50_000 < runtime.read_cache()._bytes <= READ_AHEAD_BYTES_MAX


def test_nothing_is_read_ahead_while_an_entry_can_expire(name):
    shared = cached_dict(dict.fromkeys(range(100)), name)
    shared.touch(50, 600)
    assert round_trips(lambda: [shared[key] for key in range(100)]) == 100


def test_nothing_is_read_ahead_in_a_loop_that_writes(name):
    shared = cached_dict(dict.fromkeys(range(100), 0), name)
    assert round_trips(lambda: [shared.set(key, shared[key] + 1) for key in range(100)]) == 200
