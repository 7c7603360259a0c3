# SPDX-License-Identifier: Apache-2.0
"""When a replica opens and closes a queue's shared call log. The scenario `call-logs` has the races and the kills."""

import itertools
from functools import partial
from unittest import mock

import pytest

from dthreading._client.transport.call_log import CallLogWriter
from dthreading.wire import messages as wire
from dthreading.wire.call_log import FILE_BYTES, member_key
from dthreading.wire.codec import pack
from dthreading.wire.identifiers import TEMPORARY, next_handle
from dthreading.wire.kinds import queue_rules
from dthreading.wire.kinds.containers import PUT
from dthreading.wire.kinds.containers import pack_step_numbers as pack_numbers
from dthreading.wire.versions import CARRIED_DETACHES_SINCE, OLDEST_SERVED
from replicas.replica.clients import call_logs
from replicas.replica.clients.call_logs import BUSY_CALLS, BUSY_CALLS_MAX, CHECKS, OPEN_MS, PAUSE_MS, SLOW_FACTOR
from replicas.replica.core import Replica
from tests.replicas.replica import harness


class MemoryFiles(dict):
    def names(self):
        return list(self)

    def create(self, name, start):
        self[name] = bytearray(start)
        return True

    def read(self, name, count, offset):
        return bytes(self[name][offset : offset + count])

    def close(self, name):
        self[name] += bytes(FILE_BYTES - len(self[name]))

    def remove(self, name):
        del self[name]


class Embedded(harness.Group):
    """One replica with files, and a session whose handle 1 has an unnamed queue."""

    def __init__(self, lifetime=wire.Lifetime.AUTOMATIC, version=0):
        self.files = MemoryFiles()
        with mock.patch.object(harness, "Replica", lambda **named: Replica(**named, call_log_files=self.files)):
            super().__init__(1, version=version)
        self.replicas[1].upgrading.wanted = 0
        self.leader()
        self._call_slots = itertools.count()
        self.session = self.open(1, 1)
        self.attach_to(1, "jobs", "Queue", (0, False), lifetime)
        self.jobs = self.replicas[1].machine.find("test", "jobs")

    def take(self, number):
        super().take(number)
        self.replicas[number].written(is_staying=True)

    def attach_to(self, handle, name, kind, arguments, lifetime=wire.Lifetime.AUTOMATIC):
        self.send(1, 1, wire.Attach(self.session, handle, "test", name, kind, arguments, int(lifetime), True))

    def call(self, operation, *arguments, handle=1):
        call_slot = next(self._call_slots)
        self.send(1, 1, wire.Call(self.session, call_slot, 1, handle, operation, arguments, False))
        return call_slot

    def gets_file(self, calls=BUSY_CALLS):
        """Calls the queue up to that many times, and returns whether it has a file then."""
        for _ in range(calls):
            if not self.files.names():
                self.call("qsize")
        return bool(self.files.names())

    def put_in_file(self, item):
        (file,) = self.files.values()
        key = member_key(self.session, b"nonce 1", 1)
        member = CallLogWriter(lambda count, offset: bytes(file[offset : offset + count]), file.extend, key)
        member.replay.catch_up()
        assert member.call("put", (True, item), None).value is True


def test_file_is_logged_and_removed_when_its_time_is_up():
    group = Embedded()
    assert group.gets_file()
    group.put_in_file(b"job")
    assert group.jobs.contents.size == 0
    group.pass_ms(2 * OPEN_MS)
    assert group.jobs.contents.size == 1
    assert not group.files.names()


def test_busy_queue_always_gets_file_again():
    group = Embedded()
    for _ in range(100):  # each of these files is useless
        assert group.gets_file(BUSY_CALLS_MAX + 1)
        group.call("clear")


@pytest.mark.parametrize("group", [partial(Embedded, wire.Lifetime.NAMED), partial(Embedded, version=OLDEST_SERVED)])
def test_named_queue_and_older_group_get_no_file(group):
    assert not group().gets_file(2 * BUSY_CALLS)


def test_queue_with_pauses_gets_file_only_later():
    """On a loaded machine, even the busiest queue has a pause before each call."""
    group = Embedded()
    for _ in range(SLOW_FACTOR * BUSY_CALLS - 1):
        assert not group.gets_file(1)
        group.pass_ms(PAUSE_MS, step_ms=PAUSE_MS)
    assert group.gets_file(1)


def test_queue_that_leaves_its_file_unused_needs_more_calls_for_the_next():
    """A file with a waiting getter wakes the replica each millisecond, which a slow queue must seldom pay for."""
    group = Embedded()
    group.call("get", True, 1)
    assert group.gets_file()
    group.pass_ms(2 * CHECKS, step_ms=1)
    assert not group.gets_file(2 * BUSY_CALLS - 1)
    assert group.gets_file(1)


def test_queue_near_quota_gets_no_file():
    group = Embedded()
    quotas = group.replicas[1].quotas
    quotas.limits = quotas.limits.__replace__(total_bytes_max=FILE_BYTES)
    assert not group.gets_file()


def test_queue_that_gets_no_file_forgets_its_former_callers(monkeypatch):
    monkeypatch.setattr(call_logs, "HANDLES_MAX", 4)
    group = Embedded()
    group.attach_to(2, "redelivering", "Queue", (0, True))  # this handle keeps the queue alive
    for handle in range(3, 3 + 4 * BUSY_CALLS):
        group.attach_to(handle, "redelivering", "Queue", (0, True))
        group.call("qsize", handle=handle)
        group.send(1, 1, wire.Detach(group.session, handle))
    (usage,) = group.replicas[1].call_logs._usages.values()
    assert not group.files.names()
    assert len(usage.handles) <= BUSY_CALLS


def test_new_lock_leaves_file_open():
    group = Embedded()
    assert group.gets_file()
    group.put_in_file(b"job")
    group.attach_to(2, "lock", "Lock", (), wire.Lifetime.NAMED)
    group.send(1, 1, wire.Withdraw(group.session, group.call("acquire", True, 1, handle=2), 1, undo=True))
    group.send(1, 1, wire.Detach(group.session, 2))
    assert group.jobs.contents.size == 0


def test_detach_that_an_attach_carries_closes_the_file():
    group = Embedded()
    assert group.gets_file()
    group.put_in_file(b"job")
    group.send(1, 1, wire.Attach(group.session, 2, "test", "lock", "Lock", (), 0, create=True, detaches=1))
    assert group.jobs.contents.size == 1


@pytest.mark.parametrize(("version", "entries"), [(CARRIED_DETACHES_SINCE - 1, 2), (CARRIED_DETACHES_SINCE, 1)])
def test_carried_detach_has_an_entry_of_its_own_only_below_its_machine_version(version, entries):
    group = Embedded(wire.Lifetime.NAMED, version)
    machine = group.replicas[1].machine
    group.attach_to(2, "first", "Lock", (), wire.Lifetime.NAMED)
    before = machine.applied
    group.send(1, 1, wire.Attach(group.session, 3, "test", "second", "Lock", (), 0, create=True, detaches=2))
    assert list(machine.sessions[group.session].handles) == [1, 3]
    assert machine.applied - before == entries


def test_getter_that_times_out_receives_item_from_file():
    group = Embedded()
    call_slot = group.call("get", True, 1)
    assert group.gets_file()
    group.put_in_file(b"job")
    group.send(1, 1, wire.Withdraw(group.session, call_slot, 1, undo=False))
    assert {reply.value for reply in group.replies(1) if reply.call_slot == call_slot} == {b"job"}


def test_no_file_is_opened_while_transaction_waits_elsewhere():
    group = Embedded()
    group.attach_to(2, "full", "Queue", (1, False))
    group.call("put", True, b"first", handle=2)
    steps = pack(((0, PUT, b"job", None, 0), (1, PUT, b"second", None, 0)))
    group.call("transact", pack_numbers([1, 2]), steps, b"", True, 0, handle=2)
    assert group.replicas[1].machine.sessions[group.session].waits
    assert not group.gets_file()
    group.call("clear", handle=2)
    assert group.jobs.contents.size == 1
    assert group.gets_file()


def test_second_replica_joins_behind_entry_and_no_file_follows():
    group = Embedded()
    assert group.gets_file()
    group.put_in_file(b"job")
    group.join("second")
    assert group.jobs.contents.size == 1
    assert not group.gets_file(2 * BUSY_CALLS)


def test_no_file_is_opened_while_program_is_refused():
    group = Embedded()
    owning = queue_rules.PUTS | queue_rules.FILLS | queue_rules.TAKES | queue_rules.WORKS
    other = group.open(1, 2)
    group.send(1, 2, wire.Attach(other, 1, "test", "jobs", "Queue", (0, False), int(wire.Lifetime.AUTOMATIC), True))
    group.send(1, 2, wire.Call(other, 0, 1, 1, "declare", ("other", queue_rules.PUTS, queue_rules.REFUSE), False))
    assert group.gets_file()
    group.call("declare", "this", owning, queue_rules.REFUSE)
    assert group.replies(1)[-1].value[0] == "ambiguous_name"
    assert not group.gets_file(2 * BUSY_CALLS)


def test_handle_that_may_not_put_into_a_temporary_queue_gets_no_file():
    group = Embedded()
    group.attach_to(next_handle(1, TEMPORARY), "jobs", "Queue", (0, False))
    assert group.jobs.is_temporary
    assert not group.gets_file()
