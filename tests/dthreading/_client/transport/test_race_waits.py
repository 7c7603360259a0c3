# SPDX-License-Identifier: Apache-2.0
"""Which calls the fault "races" holds back, and for how long. Each caller is a context of its own."""

import contextvars
import random
from pathlib import Path
from types import SimpleNamespace

import pytest

from dthreading._client.session.calls import ACQUIRE, CALL, GET, GIVE_BACK, READ, RELEASE, TRY_ACQUIRE, Target
from dthreading._client.transport import race_injection
from dthreading._client.transport.race_injection import RIVAL_CHANGES, Board, Racer, cell_of
from dthreading.testing.machines.races import Races
from dthreading.wire.messages import Lifetime

WAIT_S = 10


def target(name, kind="Dict"):
    return Target("shop", name, kind, (), Lifetime.NAMED)


STOCK, PRICES, STOP = target("stock"), target("prices"), target("stop", "Event")


@pytest.fixture
def strike(tmp_path, monkeypatch):
    """A strike with three programs. `now` is its clock, and `line` the line that makes the next call."""
    races = Races(tmp_path / "board")
    board = Board(str(tmp_path / "board"))
    with races.strike(random.Random(1), WAIT_S) as orders:
        orders.include({0: "one", 1: "two", 2: "three"})
        made = SimpleNamespace(
            board=board, orders=orders, now=1000.0, line="", racers=[Racer(board, n) for n in range(3)]
        )
        monkeypatch.setattr(race_injection, "monotonic", lambda: made.now)
        monkeypatch.setattr(race_injection, "programs_line", lambda: made.line)
        yield made
    board.close()
    races.close()


def change(strike, program=0, *, line="shop.py:1", read=STOCK, of=STOCK, policy=CALL, caller=None):
    """Reads `read`, if any, and then returns the wait of a call on `of`."""
    racer, caller = strike.racers[program], contextvars.Context() if caller is None else caller
    strike.line = line
    if read is not None:
        caller.run(racer.begin_call, (read,), READ, may_wait=True)
    return caller.run(racer.begin_call, (of,), policy, may_wait=True)


def overtake(strike, wait, after_s=0):
    strike.now += after_s
    strike.board.changes[wait.cell] += max(RIVAL_CHANGES)
    assert wait.is_over()
    wait.end()


def wait_in_vain(strike, wait):
    strike.now += WAIT_S
    assert wait.is_over()
    wait.end()


def test_change_after_read_waits_until_it_is_overtaken(strike):
    wait = change(strike, 1)
    assert not wait.is_over()
    overtake(strike, wait)
    assert strike.orders.new_reports() == [("two", 1000.0, "shop.py:1", "on Dict 'stock', after reading it")]


def test_wait_in_vain_is_not_reported(strike):
    wait_in_vain(strike, change(strike))
    assert not strike.orders.new_reports()


def test_end_of_strike_ends_wait(strike):
    wait = change(strike)
    strike.orders.include({})
    assert wait.is_over()


def test_acquire_waits_after_read_of_other_object(strike):
    assert change(strike, of=target("orders", "Lock"), policy=ACQUIRE)


@pytest.mark.parametrize("policy", [READ, GET, TRY_ACQUIRE, RELEASE, GIVE_BACK])
def test_only_changes_and_blocking_acquires_wait(strike, policy):
    assert not change(strike, policy=policy)


@pytest.mark.parametrize("read", [None, STOP])
def test_one_in_ten_other_changes_waits(strike, read):
    count = 0
    for _ in range(500):
        if wait := change(strike, read=read):
            overtake(strike, wait)
            count += 1
    assert 25 < count < 75


def test_one_call_waits_for_each_object(strike):
    wait = change(strike, 0)
    assert not change(strike, 1)
    overtake(strike, wait)
    assert change(strike, 1)


def test_one_program_is_left_as_rival(strike):
    objects = [target(f"account {number}") for number in range(20)]
    assert sum(bool(change(strike, read=each, of=each)) for each in objects) == 2


def test_rare_line_displaces_one_that_has_waited_much(strike):
    overtake(strike, change(strike, line="often.py:1"), after_s=WAIT_S - 1)
    often = change(strike, line="often.py:1")
    rare = change(strike, 1, line="rare.py:1")
    assert often.is_over()
    often.end()
    assert not rare.is_over()
    assert not change(strike, 2, line="often.py:1")


def test_line_that_waits_in_vain_rests_twice_as_long_each_time(strike):
    wait = change(strike)
    for rest_s in WAIT_S, 2 * WAIT_S, 4 * WAIT_S:
        wait_in_vain(strike, wait)
        strike.now += rest_s - 1
        assert not change(strike, 1)
        strike.now += 1
        wait = change(strike)
    overtake(strike, wait)
    assert strike.board.misses[cell_of("shop.py:1")] == 0


def test_waits_in_vain_of_one_process_do_not_add_up(strike):
    wait_in_vain(strike, change(strike, 0))
    assert not change(strike, 0, line="shop.py:2")
    assert change(strike, 1, line="shop.py:2")


def test_repeated_attempt_is_not_held(strike):
    caller = contextvars.Context()
    overtake(strike, change(strike, caller=caller))
    assert not change(strike, caller=caller)
    assert change(strike, caller=caller)


def test_reports_survive_any_name_and_damaged_lines(strike):
    with Path(strike.board.reports_path).open("ab") as file:
        file.write(b"\xff cut short\n99\t1.0\tanother.py:1\tof another nemesis\n")
    strike.racers[0].report("a\tb\n\udcff.py:1", "on Dict 'größe'")
    with Path(strike.board.reports_path).open("ab") as file:
        file.write(b"0\t1.0\tunfinished.py:1\ton")
    assert strike.orders.new_reports() == [("one", 1000.0, "a b \\udcff.py:1", "on Dict 'größe'")]
    assert not strike.orders.new_reports()
