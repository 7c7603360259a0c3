# SPDX-License-Identifier: Apache-2.0
"""Each rule of `DatabaseLog`, on the simulator's database with a manually advanced clock."""

import contextlib
import random
from collections import deque
from dataclasses import replace
from typing import Any

import pytest

from replicas.paxos.consensus import Role, Timing
from replicas.paxos.values import Configuration, EntryKind
from replicas.postgres.consensus.database_log import BATCH_ENTRIES, DatabaseLog
from replicas.postgres.consensus.requests import Append, ConnectionLost, Doubt, Read, Save
from replicas.storage import SnapshotHeader
from tests.faults.sim.core.fake_database import Database, Rows

STEP_MS = 50
LEAP = 1_000_000
RENEWAL = b"all sessions end"


class Server:
    """A server whose state is the list of all applied commands."""

    def __init__(self, bench: Bench, replica: int) -> None:
        self.database, self.id = bench.database, replica
        header, self.state = self.database.rows.header, [*self.database.rows.contents]
        self.log = DatabaseLog(
            replica=replica,
            address=f"r{replica}",
            slot=header.slot,
            chain=header.chain,
            configuration=header.configuration,
            promised=header.promised,
            raise_fence_floor=lambda settings: settings + b"leap",
            timing=Timing(),
            rng=lambda: 0.5,
            now_ms=bench.now_ms,
        )
        self.confirmed: list[object] = []
        self.failed: list[object] = []
        self.is_cut = self.stands_still = False

    def take(self) -> None:
        output = self.log.take()
        self.state += [entry.value for entry in output.chosen if entry.kind == EntryKind.COMMAND]
        self.confirmed += output.confirmed
        self.failed += output.failed

    def ask(self, *, hears: bool = True) -> bool:
        """Sends the log's pending request, if it has one."""
        self.take()
        request, self.log.request = self.log.request, None
        if request is not None and self.is_cut:
            self.is_cut = False
            self.log.on_answer(ConnectionLost("cut"))
        elif request is not None:
            self.database.connected[self.id] = f"r{self.id}"
            answer = self.database.answer(self.id, request)
            self.log.on_answer(answer if hears else ConnectionLost("cut"))
        return request is not None

    def run_once(self, now_ms: int) -> None:
        log = self.log
        log.tick(now_ms)
        while self.ask():
            pass
        if log.wants_snapshot:
            self.cut()
        task, log.snapshot_task = log.snapshot_task, None
        if isinstance(task, Save):
            header, state = self.snapshot
            if renews := task.doubt >= Doubt.LOSS:
                header, state = header._replace(slot=header.slot + LEAP), [*state, RENEWAL]
            self.database.save(task.term, self.id, header, state, renews=renews)
        elif task is not None:
            header, state = self.snapshot = self.database.rows.header, self.database.rows.contents
            self.state = [*state] if header.slot > log.chosen else self.state
            log.installed(header.slot, header.configuration, header.chain, header.promised)
        log.on_task_finished()

    def cut(self) -> None:
        log, log.wants_snapshot = self.log, False
        self.snapshot = SnapshotHeader(log.chosen, log.configuration, log.chain, b"", log.promised), [*self.state]
        log.compact(log.chosen, log.chain)


class Bench:
    """Servers on one database. `leader` and `follower` are the initial ones, and the log has one command."""

    def __init__(self, *, synchronous: bool = True) -> None:
        self.database = Database(SnapshotHeader(1, Configuration("g", 1, (), b""), 0, b""), [])
        self.database.synchronous = synchronous
        self.now_ms = self._last = 0
        self.servers: list[Server] = []
        self.leader, self.follower = self.start(), self.start()
        self.commit(b"first")

    def start(self) -> Server:
        self._last += 1
        server = Server(self, self._last)
        server.snapshot = self.database.rows.header, self.database.rows.contents
        self.servers.append(server)
        return server

    def kill(self, *servers: Server) -> None:
        for server in servers:
            self.servers.remove(server)
            self.database.connected.pop(server.id, None)

    def fail_over(self, rows: Rows) -> None:
        self.database.fail_over(rows)
        for server in self.servers:
            server.is_cut = True

    def wait(self, span_ms: int) -> None:
        for _ in range(0, span_ms, STEP_MS):
            self.now_ms += STEP_MS
            for server in self.servers:
                if not server.stands_still:
                    server.run_once(self.now_ms)

    def leading(self) -> Server:
        for _ in range(400):
            self.wait(STEP_MS)
            for server in self.servers:
                if server.log.ready and not server.stands_still:
                    return server
        raise AssertionError("nobody leads")

    def commit(self, value: bytes) -> Server:
        """Commits the command, and lets the other servers read it."""
        leader = self.leading()
        leader.log.propose_all(deque([value]))
        self.wait(400)
        return leader

    def lose(self, value: bytes) -> None:
        """Commits the command, and then fails over to a standby that lacks it."""
        rows = self.database.rows
        self.commit(value)
        self.fail_over(rows)


@pytest.fixture
def bench() -> Bench:
    return Bench()


# --- who leads


def test_live_leader_stays_and_membership_tracks_live_servers(bench: Bench) -> None:
    third = bench.start()
    assert third.log.role is Role.LEARNER
    bench.kill(bench.follower)
    bench.wait(5000)
    assert bench.database.rows.term == 1
    assert (third.log.role, third.log.configuration.ids, third.state) == (Role.FOLLOWER, (1, 3), [b"first"])


def test_dead_leader_is_detected_sooner_than_silent_one(bench: Bench) -> None:
    bench.wait(1000)
    bench.leader.stands_still = True
    bench.wait(400)
    assert not bench.follower.log.leads
    bench.kill(bench.leader)
    bench.wait(200)
    assert bench.follower.log.ready


def test_deposed_leader_cannot_append_or_confirm(bench: Bench) -> None:
    bench.leader.stands_still = True
    bench.commit(b"second")
    bench.leader.log.propose_all(deque([b"stale"]))
    bench.leader.log.confirm("read")
    bench.leader.ask()
    bench.leader.take()
    assert (bench.leader.state, bench.leader.confirmed, bench.leader.failed) == ([b"first"], [], ["read"])


def test_write_confirms_only_earlier_reads(bench: Bench) -> None:
    leader = bench.leader
    leader.log.confirm("before")
    leader.take()
    leader.log.confirm("after")
    leader.ask()
    leader.take()
    assert leader.confirmed == ["before"]


def test_hand_over_flushes_proposals_first(bench: Bench) -> None:
    bench.leader.log.propose_all(deque([b"last"]))
    bench.leader.log.hand_over()
    bench.wait(150)
    assert bench.follower.log.ready
    assert bench.follower.state == [b"first", b"last"]


def test_batch_size_is_limited(bench: Bench) -> None:
    values = deque([b"x"] * (BATCH_ENTRIES + 1))
    bench.leader.log.propose_all(values)
    assert len(values) == 1


@pytest.mark.parametrize("arrives", [True, False])
def test_unanswered_append_is_applied_once(bench: Bench, arrives: bool) -> None:
    bench.leader.log.propose_all(deque([b"second"]))
    bench.leader.is_cut = not arrives
    bench.leader.ask(hears=False)
    assert bench.commit(b"third").state == bench.follower.state == [b"first", b"second", b"third"]


def test_no_entries_are_delivered_before_term_is_acquired(bench: Bench) -> None:
    """Otherwise its clients would be answered from entries that may not be on the standby."""
    leader = bench.leader
    leader.log.propose_all(deque([b"second"]))
    leader.ask(hears=False)
    leader.take()
    assert type(leader.log.request) is Read
    leader.ask()
    leader.take()
    assert leader.state == [b"first"]


def test_lagging_server_loads_snapshot(bench: Bench) -> None:
    bench.follower.stands_still = True
    for value in (b"second", b"third"):
        bench.commit(value).cut()
    bench.commit(b"fourth")
    bench.follower.stands_still = False
    bench.wait(400)
    assert bench.follower.state == [b"first", b"second", b"third", b"fourth"]


# --- failovers


def test_late_leader_rewrites_lost_entries(bench: Bench) -> None:
    bench.lose(b"second")
    bench.leader.stands_still = True
    bench.wait(4000)
    bench.leader.stands_still = False
    assert bench.commit(b"third") is bench.leader
    bench.kill(*bench.servers)
    bench.start()
    assert bench.leading().state == [b"first", b"second", b"third"]


@pytest.mark.parametrize("former", ["follows", "is gone"])
def test_leader_rewrites_entries_to_backup_from_earlier_term(bench: Bench, former: str) -> None:
    rows = bench.database.rows
    bench.leader.log.hand_over()
    assert bench.commit(b"second") is bench.follower
    if former == "is gone":
        bench.kill(bench.leader)
    bench.fail_over(rows)
    bench.wait(200)
    assert bench.commit(b"third") is bench.follower
    assert all(server.state == [b"first", b"second", b"third"] for server in bench.servers)


def test_former_leader_defers_to_later_one_after_lost_election(bench: Bench) -> None:
    """The former leader is back first, and would otherwise drop entries that its successor has acknowledged."""
    bench.leader.stands_still = True
    bench.lose(b"second")
    bench.leader.stands_still, bench.follower.stands_still = False, True
    bench.wait(400)
    bench.follower.stands_still = False
    assert bench.commit(b"third").state == bench.leader.state == [b"first", b"second", b"third"]


def test_later_leader_returning_too_late_ends_all_sessions(bench: Bench) -> None:
    bench.leader.stands_still = True
    bench.lose(b"second")
    bench.leader.stands_still, bench.follower.stands_still = False, True
    bench.commit(b"other")
    bench.follower.stands_still = False
    bench.wait(7000)
    assert RENEWAL in bench.leading().state


def test_no_rewrite_after_other_leader_in_lower_term(bench: Bench) -> None:
    rows = bench.database.rows
    for value in (b"second", b"third"):
        bench.leading().log.hand_over()
        bench.commit(value)
    bench.kill(bench.follower)
    bench.leader.stands_still = True
    bench.fail_over(rows)
    bench.start()
    bench.kill(bench.commit(b"other"))
    assert bench.database.rows.term < bench.leader.log.ballot.round
    bench.leader.stands_still = False
    assert RENEWAL in bench.leading().state


def test_entries_read_only_by_follower_are_rewritten(bench: Bench) -> None:
    """Otherwise the follower would find that the log has diverged, and end all sessions."""
    rows = bench.database.rows
    bench.leader.log.propose_all(deque([b"second"]))
    bench.leader.ask(hears=False)
    bench.leader.stands_still = True
    bench.wait(200)
    bench.leader.stands_still = False
    bench.fail_over(rows)
    assert bench.commit(b"third").state == bench.follower.state == [b"first", b"second", b"third"]


def test_loss_without_leader_ends_sessions_and_longest_log_leads(bench: Bench) -> None:
    bench.lose(b"second")
    bench.kill(bench.leader)
    fresh = bench.start()
    bench.servers.reverse()
    assert bench.commit(b"third").state == fresh.state == [b"first", b"second", RENEWAL, b"third"]


def test_server_that_saw_another_leader_is_not_last_leader(bench: Bench) -> None:
    bench.leader.log.hand_over()
    assert bench.commit(b"second") is bench.follower
    bench.leader.stands_still = True
    bench.lose(b"third")
    bench.kill(bench.follower)
    bench.leader.stands_still = False
    assert bench.leading().state == [b"first", b"second", RENEWAL]


def test_deposed_server_is_not_last_leader(bench: Bench) -> None:
    bench.leader.stands_still = True
    bench.fail_over(bench.database.rows)
    bench.database.rows = replace(bench.database.rows, term=2, leader=bench.follower.id)
    bench.kill(bench.follower)
    bench.leader.stands_still = False
    bench.wait(200)
    assert bench.leading().state == [b"first", RENEWAL]


def test_suspected_loss_outlives_server_that_detected_it(bench: Bench) -> None:
    bench.lose(b"second")
    bench.kill(bench.follower)
    while bench.database.rows.term == 1:
        bench.leader.log.tick(bench.now_ms + 1000)
        bench.now_ms += 1000
        bench.leader.ask()
    bench.kill(bench.leader)
    bench.start()
    assert bench.leading().state == [b"first", RENEWAL]


def test_synchronous_failover_without_leader_ends_all_sessions(bench: Bench) -> None:
    """The standby that was promoted need not be the one that the commits have waited for."""
    bench.lose(b"second")
    bench.kill(*bench.servers)
    bench.start()
    assert bench.leading().state == [b"first", RENEWAL]


@pytest.mark.parametrize("synchronous", [True, False])
def test_failover_under_live_leader_only_advances_fences(synchronous: bool) -> None:
    bench = Bench(synchronous=synchronous)
    bench.lose(b"second")
    bench.wait(10_000)
    assert bench.leading().state == [b"first", b"second"]
    assert bench.follower.log.configuration.settings == b"leap"
    assert not any(server.log.exit_reason for server in bench.servers)


def stop_for_operator(bench: Bench) -> None:
    """Waits until all servers exit, as does one that is started afterwards."""
    for _ in range(2):
        bench.wait(20_000)
        assert all(server.log.has_lost_commits and not server.log.leads for server in bench.servers)
        bench.kill(*bench.servers)
        bench.start()


@pytest.mark.parametrize("how", ["dies", "has handed over to nobody", "dies after it has taken a term"])
def test_asynchronous_failover_without_leader_waits_for_operator(how: str) -> None:
    bench = Bench(synchronous=False)
    bench.kill(bench.follower)
    bench.wait(200)
    if how == "has handed over to nobody":
        bench.leader.log.hand_over()
        bench.leader.ask()
    bench.lose(b"second")
    term = bench.database.rows.term
    while how == "dies after it has taken a term" and bench.database.rows.term == term:
        bench.now_ms += 1000
        bench.leader.log.tick(bench.now_ms)
        bench.leader.ask()
    bench.kill(bench.leader)
    bench.start()
    stop_for_operator(bench)
    assert bench.database.accept_loss()
    assert bench.leading().state == [b"first", RENEWAL]


def test_follower_writes_back_what_it_has_read_before_it_exits() -> None:
    bench = Bench(synchronous=False)
    bench.lose(b"second")
    bench.kill(bench.leader)
    stop_for_operator(bench)
    assert bench.database.accept_loss()
    assert bench.leading().state == [b"first", b"second", RENEWAL]


def test_last_leader_repairs_the_log_after_other_servers_have_exited() -> None:
    bench = Bench(synchronous=False)
    bench.follower.stands_still = True
    bench.lose(b"second")
    bench.leader.stands_still, bench.follower.stands_still = True, False
    bench.wait(20_000)
    assert bench.follower.log.has_lost_commits
    bench.leader.stands_still = False
    assert bench.leading().state == [b"first", b"second"]


def test_restart_of_database_that_hides_its_timeline_needs_no_operator() -> None:
    bench = Bench(synchronous=False)
    bench.database.here = bench.database.here._replace(system="/5/16384")
    bench.fail_over(bench.database.rows)
    bench.wait(2000)
    bench.kill(*bench.servers)
    bench.fail_over(bench.database.rows)
    bench.start()
    assert bench.leading().state == [b"first", RENEWAL]


@pytest.mark.parametrize("restarted_from", ["1", "7", "", None])
def test_only_a_clean_restart_from_the_recorded_timeline_needs_no_operator(restarted_from: str | None) -> None:
    bench = Bench(synchronous=False)
    bench.kill(*bench.servers)
    bench.fail_over(bench.database.rows)
    bench.database.here = bench.database.here._replace(restarted_from=restarted_from)
    bench.start()
    if restarted_from == bench.database.rows.recorded.timeline:
        assert bench.leading().state == [b"first", RENEWAL]
    else:
        stop_for_operator(bench)


def test_switch_to_asynchronous_commits_is_recorded(bench: Bench) -> None:
    bench.database.synchronous = False
    bench.wait(200)
    bench.commit(b"second")
    bench.lose(b"third")
    bench.kill(*bench.servers)
    bench.start()
    stop_for_operator(bench)


def test_copy_in_other_database_system_ends_all_sessions() -> None:
    bench = Bench(synchronous=False)
    bench.kill(*bench.servers)
    bench.database.here = bench.database.here._replace(system="another")
    bench.start()
    assert bench.leading().state == [b"first", RENEWAL]


@pytest.mark.parametrize("more", [0, 1, 5])
def test_diverged_log_ends_all_sessions(bench: Bench, more: int) -> None:
    """A volume was restored undetectably, and a new server has appended to the older log."""
    rows = bench.database.rows
    for value in (b"second", b"third", b"fourth"):
        bench.commit(value)
    bench.kill(bench.leader)
    bench.follower.stands_still = bench.follower.is_cut = True
    bench.database.rows = rows
    bench.start()
    bench.leading()
    for _ in range(more):
        bench.commit(b"other")
    bench.follower.stands_still = False
    bench.wait(6000)
    assert "has lost or changed entries" in bench.follower.log.exit_reason
    bench.kill(bench.follower)
    assert bench.leading().state == [b"first", *[b"other"] * more, RENEWAL]


@pytest.mark.parametrize(
    "entries",
    [b"\x91\x92\x01\xc4\x01y", b"\xc1", b"\x90", b"\x91\x01"],
    ids=["another value", "no list", "empty", "no entry"],
)
def test_corrupt_batch_is_not_applied(bench: Bench, entries: bytes) -> None:
    bench.leader.log.propose_all(deque([b"x"]))
    bench.leader.take()
    request = bench.leader.log.request
    assert type(request) is Append
    bench.leader.log.request = request._replace(batch=request.batch._replace(entries=entries))
    bench.wait(200)
    assert bench.follower.log.exit_reason
    assert bench.follower.state == [b"first"]


@pytest.mark.parametrize(
    "damage",
    [
        {"chain": 0},
        {"first": 1},
        {"last": 99},
        {"entries": b"\x91\x92\xff\xc4\x01y"},
        {"entries": b"\x91\x92\x01\xa1y"},
        {"entries": b"\x91\x92\x01"},
        None,
    ],
    ids=["chain", "first", "last", "no kind", "no value", "truncated", "missing"],
)
def test_lone_server_reports_position_of_corruption(bench: Bench, damage: dict[str, Any] | None) -> None:
    bench.commit(b"second")
    bench.commit(b"third")
    bench.kill(*bench.servers)
    *sound, second, third = bench.database.rows.log
    damaged = [] if damage is None else [second._replace(**damage)]
    bench.database.rows = replace(bench.database.rows, log=(*sound, *damaged, third))
    log = bench.start().log
    bench.wait(2000)
    assert (bool(log.exit_reason), log.is_damaged, log.chosen) == (True, True, sound[-1].last)


def test_diverged_log_after_reconnect_is_not_reported_corrupt(bench: Bench) -> None:
    """An operator who is told of corruption would delete intact data."""
    rows = bench.database.rows
    bench.commit(b"second")
    bench.kill(bench.leader)
    bench.follower.stands_still = bench.follower.is_cut = True
    bench.database.rows = rows
    bench.start()
    bench.kill(bench.commit(b"other"))
    bench.follower.stands_still = False
    bench.wait(2000)
    assert (bool(bench.follower.log.exit_reason), bench.follower.log.is_damaged) == (True, False)


def test_server_of_other_group_leaves_tables_unchanged(bench: Bench) -> None:
    rows = bench.database.rows = Rows(SnapshotHeader(1, Configuration("other", 1, (), b""), 0, b""), [])
    bench.wait(10_000)
    assert bench.database.rows == rows
    assert all("another group" in server.log.exit_reason for server in bench.servers)


@pytest.mark.parametrize("seed", range(20))
def test_random_faults_keep_answered_entries_or_end_all_sessions(seed: int) -> None:
    """Servers crash and pause at any moment, even while they recover from a loss."""
    bench, rng = Bench(), random.Random(seed)
    answered: list[bytes] = []
    past: list[Rows] = []
    for step in range(300):
        server = rng.choice(bench.servers)
        match rng.randrange(10):
            case 0:
                bench.kill(server)
                bench.start()
            case 1:
                server.stands_still = not server.stands_still
            case 2:
                server.ask(hears=False)
            case 3 if past:
                bench.fail_over(rng.choice(past))
                past.clear()
            case 4:
                server.take()
                server.cut()
            case _:
                server.log.propose_all(deque([b"%d" % step]))
        bench.wait(rng.choice((50, 50, 200, 3000)))
        # A standby that lacks a whole change of leader is what docs/postgres.md says nobody can see.
        past = [rows for rows in (*past, bench.database.rows) if rows.term == bench.database.rows.term]
        assert not any(server.log.exit_reason for server in bench.servers) or RENEWAL in bench.leading().state
        for server in bench.servers:
            if server.log.ready and not server.is_cut and server.log.ballot.round == bench.database.rows.term:
                kept = 0
                with contextlib.suppress(IndexError):
                    while server.state[kept] == answered[kept]:
                        kept += 1
                assert kept == len(answered) or RENEWAL in server.state[max(0, kept - 1) :]
                answered = [*server.state]
