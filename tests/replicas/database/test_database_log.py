# SPDX-License-Identifier: Apache-2.0
"""Each rule of `DatabaseLog`, on the simulator's database and a clock that is moved by hand."""

from __future__ import annotations

import contextlib
import random
from collections import deque
from dataclasses import replace
from typing import Any

import pytest

from replicas.database.database_log import BATCH_ENTRIES, DatabaseLog
from replicas.database.requests import Append, Doubt, Lost, Read, Save
from replicas.paxos.consensus import Role, Timing
from replicas.paxos.values import Configuration, EntryKind
from replicas.storage import SnapshotHeader
from tests.faults.sim.core.fake_database import Database, Rows

STEP_MS = 50
LEAP = 1_000_000
RENEWAL = b"all sessions end"


class Server:
    """Its state is the list of all commands."""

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
            luck=lambda: 0.5,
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
        """One question, if it has any."""
        self.take()
        question, self.log.question = self.log.question, None
        if question is not None and self.is_cut:
            self.is_cut = False
            self.log.heard(Lost("cut"))
        elif question is not None:
            self.database.connected[self.id] = f"r{self.id}"
            answer = self.database.answer(self.id, question)
            self.log.heard(answer if hears else Lost("cut"))
        return question is not None

    def turn(self, now_ms: int) -> None:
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
        log.finished()

    def cut(self) -> None:
        log, log.wants_snapshot = self.log, False
        self.snapshot = SnapshotHeader(log.chosen, log.configuration, log.chain, b"", log.promised), [*self.state]
        log.compact(log.chosen, log.chain)


class Bench:
    """`leader` and `follower` are those of the beginning, with one command in the log."""

    def __init__(self, *, synchronous: bool = False) -> None:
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
                    server.turn(self.now_ms)

    def leading(self) -> Server:
        for _ in range(400):
            self.wait(STEP_MS)
            for server in self.servers:
                if server.log.ready and not server.stands_still:
                    return server
        raise AssertionError("nobody leads")

    def commit(self, value: bytes) -> Server:
        """And the others have time to read it."""
        leader = self.leading()
        leader.log.propose_all(deque([value]))
        self.wait(400)
        return leader

    def lose(self, value: bytes) -> None:
        """It is answered, and then a standby without it takes over."""
        rows = self.database.rows
        self.commit(value)
        self.fail_over(rows)


@pytest.fixture
def bench() -> Bench:
    return Bench()


# --- who leads


def test_a_leader_that_lives_stays_and_the_members_are_who_is_there(bench: Bench) -> None:
    third = bench.start()
    assert third.log.role is Role.LEARNER
    bench.kill(bench.follower)
    bench.wait(5000)
    assert bench.database.rows.term == 1
    assert (third.log.role, third.log.configuration.ids, third.state) == (Role.FOLLOWER, (1, 3), [b"first"])


def test_a_dead_leader_is_missed_sooner_than_a_silent_one(bench: Bench) -> None:
    bench.wait(1000)
    bench.leader.stands_still = True
    bench.wait(400)
    assert not bench.follower.log.leads
    bench.kill(bench.leader)
    bench.wait(200)
    assert bench.follower.log.ready


def test_a_leader_that_was_deposed_appends_and_confirms_nothing(bench: Bench) -> None:
    bench.leader.stands_still = True
    bench.commit(b"second")
    bench.leader.log.propose_all(deque([b"stale"]))
    bench.leader.log.confirm("read")
    bench.leader.ask()
    bench.leader.take()
    assert (bench.leader.state, bench.leader.confirmed, bench.leader.failed) == ([b"first"], [], ["read"])


def test_a_write_confirms_only_who_asked_before_it_left(bench: Bench) -> None:
    leader = bench.leader
    leader.log.confirm("before")
    leader.take()
    leader.log.confirm("after")
    leader.ask()
    leader.take()
    assert leader.confirmed == ["before"]


def test_what_is_proposed_goes_out_before_the_lead_is_handed_over(bench: Bench) -> None:
    bench.leader.log.propose_all(deque([b"last"]))
    bench.leader.log.hand_over()
    bench.wait(150)
    assert bench.follower.log.ready
    assert bench.follower.state == [b"first", b"last"]


def test_a_batch_has_its_limit(bench: Bench) -> None:
    values = deque([b"x"] * (BATCH_ENTRIES + 1))
    bench.leader.log.propose_all(values)
    assert len(values) == 1


@pytest.mark.parametrize("arrives", [True, False])
def test_an_append_without_an_answer_happens_once(bench: Bench, arrives: bool) -> None:
    bench.leader.log.propose_all(deque([b"second"]))
    bench.leader.is_cut = not arrives
    bench.leader.ask(hears=False)
    assert bench.commit(b"third").state == bench.follower.state == [b"first", b"second", b"third"]


def test_nothing_is_handed_out_before_the_term_is_taken(bench: Bench) -> None:
    """Its clients would be answered from what may not be on the standby."""
    leader = bench.leader
    leader.log.propose_all(deque([b"second"]))
    leader.ask(hears=False)
    leader.take()
    assert type(leader.log.question) is Read
    leader.ask()
    leader.take()
    assert leader.state == [b"first"]


def test_who_is_behind_the_log_loads_the_snapshot(bench: Bench) -> None:
    bench.follower.stands_still = True
    for value in (b"second", b"third"):
        bench.commit(value).cut()
    bench.commit(b"fourth")
    bench.follower.stands_still = False
    bench.wait(400)
    assert bench.follower.state == [b"first", b"second", b"third", b"fourth"]


# --- failovers


def test_the_leader_gives_back_what_was_lost_however_late_he_comes_in_his_time(bench: Bench) -> None:
    bench.lose(b"second")
    bench.leader.stands_still = True
    bench.wait(4000)
    bench.leader.stands_still = False
    assert bench.commit(b"third") is bench.leader
    bench.kill(*bench.servers)
    bench.start()
    assert bench.leading().state == [b"first", b"second", b"third"]


@pytest.mark.parametrize("former", ["follows", "is gone"])
def test_he_gives_it_back_to_a_backup_from_before_his_term(bench: Bench, former: str) -> None:
    rows = bench.database.rows
    bench.leader.log.hand_over()
    assert bench.commit(b"second") is bench.follower
    if former == "is gone":
        bench.kill(bench.leader)
    bench.fail_over(rows)
    bench.wait(200)
    assert bench.commit(b"third") is bench.follower
    assert all(server.state == [b"first", b"second", b"third"] for server in bench.servers)


def test_the_leader_before_a_lost_change_of_leader_lets_the_later_one_go_first(bench: Bench) -> None:
    """He has not heard of it, is back first, and would go on without what the other one has answered."""
    bench.leader.stands_still = True
    bench.lose(b"second")
    bench.leader.stands_still, bench.follower.stands_still = False, True
    bench.wait(400)
    bench.follower.stands_still = False
    assert bench.commit(b"third").state == bench.leader.state == [b"first", b"second", b"third"]


def test_if_that_one_is_too_late_he_has_all_sessions_ended(bench: Bench) -> None:
    bench.leader.stands_still = True
    bench.lose(b"second")
    bench.leader.stands_still, bench.follower.stands_still = False, True
    bench.commit(b"other")
    bench.follower.stands_still = False
    bench.wait(7000)
    assert RENEWAL in bench.leading().state


def test_but_not_once_another_has_led_there_in_a_lower_term() -> None:
    bench = Bench(synchronous=True)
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


def test_what_only_a_follower_has_read_is_given_back_too(bench: Bench) -> None:
    """Or that one would find another log than it knows, and have all sessions ended."""
    rows = bench.database.rows
    bench.leader.log.propose_all(deque([b"second"]))
    bench.leader.ask(hears=False)
    bench.leader.stands_still = True
    bench.wait(200)
    bench.leader.stands_still = False
    bench.fail_over(rows)
    assert bench.commit(b"third").state == bench.follower.state == [b"first", b"second", b"third"]


def test_without_him_all_sessions_end_and_who_knows_most_goes_first(bench: Bench) -> None:
    bench.lose(b"second")
    bench.kill(bench.leader)
    fresh = bench.start()
    bench.servers.reverse()
    assert bench.commit(b"third").state == fresh.state == [b"first", b"second", RENEWAL, b"third"]


def test_who_has_seen_another_lead_is_not_the_last_leader(bench: Bench) -> None:
    bench.leader.log.hand_over()
    assert bench.commit(b"second") is bench.follower
    bench.leader.stands_still = True
    bench.lose(b"third")
    bench.kill(bench.follower)
    bench.leader.stands_still = False
    assert bench.leading().state == [b"first", b"second", RENEWAL]


def test_nor_is_he_who_was_deposed(bench: Bench) -> None:
    bench.leader.stands_still = True
    bench.fail_over(bench.database.rows)
    bench.database.rows = replace(bench.database.rows, term=2, leader=bench.follower.id)
    bench.kill(bench.follower)
    bench.leader.stands_still = False
    bench.wait(200)
    assert bench.leading().state == [b"first", RENEWAL]


def test_the_doubt_outlives_who_has_raised_it(bench: Bench) -> None:
    bench.lose(b"second")
    bench.kill(bench.follower)
    while bench.database.rows.term == 1:
        bench.leader.log.tick(bench.now_ms + 1000)
        bench.now_ms += 1000
        bench.leader.ask()
    bench.kill(bench.leader)
    bench.start()
    assert bench.leading().state == [b"first", RENEWAL]


def test_after_a_synchronous_standby_has_taken_over_only_the_fences_leap() -> None:
    bench = Bench(synchronous=True)
    bench.fail_over(bench.database.rows)
    bench.kill(bench.leader)
    assert bench.leading().state == [b"first"]
    assert bench.follower.log.configuration.settings == b"leap"


def test_it_is_noted_when_commits_wait_no_longer() -> None:
    bench = Bench(synchronous=True)
    bench.database.synchronous = False
    bench.wait(200)
    bench.commit(b"second")
    bench.lose(b"third")
    bench.kill(*bench.servers)
    bench.start()
    assert bench.leading().state == [b"first", b"second", RENEWAL]


def test_a_copy_in_another_system_begins_anew() -> None:
    bench = Bench(synchronous=True)
    bench.kill(*bench.servers)
    bench.database.here = bench.database.here._replace(system="another")
    bench.start()
    assert bench.leading().state == [b"first", RENEWAL]


@pytest.mark.parametrize("more", [0, 1, 5])
def test_who_finds_another_log_than_it_knows_has_all_sessions_ended(bench: Bench, more: int) -> None:
    """A volume was brought back, which nothing shows, and a server that knew nothing has gone on from there."""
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
    assert "has lost or changed entries" in bench.follower.log.verdict
    bench.kill(bench.follower)
    assert bench.leading().state == [b"first", *[b"other"] * more, RENEWAL]


@pytest.mark.parametrize(
    "entries",
    [b"\x91\x92\x01\xc4\x01y", b"\xc1", b"\x90", b"\x91\x01"],
    ids=["another value", "no list", "empty", "no entry"],
)
def test_a_damaged_batch_is_not_applied(bench: Bench, entries: bytes) -> None:
    bench.leader.log.propose_all(deque([b"x"]))
    bench.leader.take()
    question = bench.leader.log.question
    assert type(question) is Append
    bench.leader.log.question = question._replace(batch=question.batch._replace(entries=entries))
    bench.wait(200)
    assert bench.follower.log.verdict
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
def test_who_starts_alone_says_where_the_log_is_damaged(bench: Bench, damage: dict[str, Any] | None) -> None:
    bench.commit(b"second")
    bench.commit(b"third")
    bench.kill(*bench.servers)
    *sound, second, third = bench.database.rows.log
    damaged = [] if damage is None else [second._replace(**damage)]
    bench.database.rows = replace(bench.database.rows, log=(*sound, *damaged, third))
    log = bench.start().log
    bench.wait(2000)
    assert (bool(log.verdict), log.is_damaged, log.chosen) == (True, True, sound[-1].last)


def test_who_has_lost_a_connection_does_not_call_another_log_damaged(bench: Bench) -> None:
    """An operator would delete what is sound."""
    rows = bench.database.rows
    bench.commit(b"second")
    bench.kill(bench.leader)
    bench.follower.stands_still = bench.follower.is_cut = True
    bench.database.rows = rows
    bench.start()
    bench.kill(bench.commit(b"other"))
    bench.follower.stands_still = False
    bench.wait(2000)
    assert (bool(bench.follower.log.verdict), bench.follower.log.is_damaged) == (True, False)


def test_a_server_of_another_group_leaves_the_tables_alone(bench: Bench) -> None:
    rows = bench.database.rows = Rows(SnapshotHeader(1, Configuration("other", 1, (), b""), 0, b""), [])
    bench.wait(10_000)
    assert bench.database.rows == rows
    assert all("another group" in server.log.verdict for server in bench.servers)


@pytest.mark.parametrize("seed", range(20))
def test_whatever_was_answered_is_kept_or_all_sessions_end(seed: int) -> None:
    """Servers die and stand still at any moment, also in the midst of seeing to a loss."""
    bench, luck = Bench(), random.Random(seed)
    answered: list[bytes] = []
    past: list[Rows] = []
    for step in range(300):
        server = luck.choice(bench.servers)
        match luck.randrange(10):
            case 0:
                bench.kill(server)
                bench.start()
            case 1:
                server.stands_still = not server.stands_still
            case 2:
                server.ask(hears=False)
            case 3 if past:
                bench.fail_over(luck.choice(past))
                past.clear()
            case 4:
                server.take()
                server.cut()
            case _:
                server.log.propose_all(deque([b"%d" % step]))
        bench.wait(luck.choice((50, 50, 200, 3000)))
        # A standby that lacks a whole change of leader is what docs/postgres.md says nobody can see.
        past = [rows for rows in (*past, bench.database.rows) if rows.term == bench.database.rows.term]
        assert not any(server.log.verdict for server in bench.servers) or RENEWAL in bench.leading().state
        for server in bench.servers:
            if server.log.ready and not server.is_cut and server.log.ballot.round == bench.database.rows.term:
                kept = 0
                with contextlib.suppress(IndexError):
                    while server.state[kept] == answered[kept]:
                        kept += 1
                assert kept == len(answered) or RENEWAL in server.state[max(0, kept - 1) :]
                answered = [*server.state]
