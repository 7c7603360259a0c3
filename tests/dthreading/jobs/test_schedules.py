# SPDX-License-Identifier: Apache-2.0
"""When a schedule ticks, and how its processes agree on each tick."""

import itertools
import math
import sys
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

from dthreading import Dict, Group, LimitExceeded
from dthreading.jobs import Schedule
from dthreading.jobs._schedules import Ticker, latest_tick, ticks_after
from dthreading.queue import Queue, current_job

BERLIN = ZoneInfo("Europe/Berlin")


def seconds(moment):
    return datetime.fromisoformat(moment).timestamp()


@pytest.mark.parametrize(
    ("arguments", "error", "words"),
    [
        ({}, TypeError, "either 'every' or 'cron'"),
        ({"every": 5, "cron": "* * * * *"}, TypeError, "either 'every' or 'cron'"),
        ({"every": 0.5}, ValueError, "at least one second"),
        ({"every": 0}, ValueError, "'every' must be positive"),
        ({"every": math.nan}, ValueError, "'every' must be positive"),
        ({"every": math.inf}, ValueError, "at most"),
        ({"every": "5"}, TypeError, "'every' must be a number"),
        ({"cron": 5}, TypeError, "'cron'"),
        ({"cron": ""}, ValueError, "not a valid cron expression"),
        ({"cron": "0 25 * * *"}, ValueError, r"'0 25 \* \* \*' is not a valid cron expression: Bad hour"),
        ({"cron": "0 0 30 2 *"}, ValueError, "not a valid cron expression"),
        ({"cron": "0 0 */31 2 MON#5"}, ValueError, "never matches"),
        ({"cron": "0 2 * * *", "timezone": "Europe/Berlyn"}, ValueError, "unknown time zone 'Europe/Berlyn'"),
        ({"every": 5, "timezone": "Europe"}, ValueError, "unknown time zone"),
        ({"every": 5, "timezone": ""}, ValueError, "unknown time zone"),
        ({"every": 5, "timezone": 2}, TypeError, "'timezone' must be a name"),
    ],
)
def test_wrong_schedule_is_refused_when_it_is_made(arguments, error, words):
    with pytest.raises(error, match=words):
        Schedule("report", None, **arguments)


def test_name_that_leaves_no_room_for_the_time_is_refused():
    with pytest.raises((ValueError, LimitExceeded), match="LABEL_BYTES_MAX"):
        Schedule("x" * 1010, None, every=5)


def test_only_cron_needs_cronsim(monkeypatch):
    monkeypatch.setitem(sys.modules, "cronsim", None)
    Schedule("report", None, every=5)
    with pytest.raises(ImportError, match="pip install cronsim"):
        Schedule("report", None, cron="* * * * *")


@pytest.mark.parametrize(
    ("every", "expected"), [(7, [105, 112]), (timedelta(seconds=1.5), [100.5, 102]), (50, [150, 200])]
)
def test_every_is_counted_from_1970(every, expected):
    assert list(itertools.islice(ticks_after(Schedule("report", None, every=every), 100), 2)) == expected


@pytest.mark.parametrize(
    ("cron", "after", "expected"),
    [
        ("30 2 * * *", "2027-03-28T00:00+01:00", ["28 03:00:00+0200", "29 02:30:00+0200"]),
        ("0,30 2 * * *", "2027-03-28T01:59:59+01:00", ["28 03:00:00+0200", "29 02:00:00+0200"]),
        ("0 2 * * *", "2027-10-31T00:00+02:00", ["31 02:00:00+0200", "01 02:00:00+0100"]),
        ("30 2 * * *", "2027-10-31T02:10+01:00", ["01 02:30:00+0100", "02 02:30:00+0100"]),
        ("0 * * * *", "2027-10-31T01:30+02:00", ["31 02:00:00+0200", "31 02:00:00+0100"]),
        ("15 30 2 * * *", "2027-03-28T00:00+01:00", ["28 03:00:15+0200", "29 02:30:15+0200"]),
        ("15 30 2 * * *", "2027-10-31T02:30:14+02:00", ["31 02:30:15+0200", "01 02:30:15+0100"]),
    ],
)
def test_daylight_saving_neither_skips_nor_repeats_a_time_of_day(cron, after, expected):
    ticks = ticks_after(Schedule("report", None, cron=cron, timezone="Europe/Berlin"), seconds(after))
    assert [f"{datetime.fromtimestamp(next(ticks), BERLIN):%d %H:%M:%S%z}" for _ in expected] == expected


@pytest.mark.parametrize("cron", ["30 2 * * *", "10 * * * *"])
@pytest.mark.parametrize("day", ["2027-03-28", "2027-10-31"])
def test_latest_tick_is_found_at_each_moment_of_a_changing_night(cron, day):
    schedule = Schedule("report", None, cron=cron, timezone=BERLIN)
    start = seconds(f"{day}T00:00Z") - 3600
    ticks = list(itertools.islice(ticks_after(schedule, start), 6))
    for now in range(int(start), int(start) + 4 * 3600, 300):
        assert latest_tick(schedule, start, now) == max((tick for tick in ticks if tick <= now), default=None)


def test_latest_tick_does_not_visit_each_missed_one():
    assert latest_tick(Schedule("report", None, cron="* * * * * *"), 0, 1e9 + 0.5) == 1e9


class Service:
    """Processes with schedules on one queue, whose clocks the test sets."""

    def __init__(self, group, queue):
        self.queue = queue
        self.now = seconds("2027-01-01T12:00Z")
        self._group = group

    def start(self, *, ahead_s=0, **rule):
        self._group.own.time_of_day = lambda: self.now + ahead_s
        ticker = Ticker(Schedule("report", "item", **rule), self.queue)
        ticker.poll()
        return ticker

    def at(self, moment, *tickers):
        """Lets these processes see that time in January. Finishes the job that they put, and returns its time."""
        self.now = seconds(f"2027-01-{moment}Z")
        finished = []
        for ticker in tickers:
            ticker.poll()
            while not self.queue.empty():
                with self.queue.task() as item:
                    assert item == "item"
                    finished.append(self.running_tick())
        return finished

    def running_tick(self):
        name, moment = current_job().id.split()
        assert name == "report"
        return f"{datetime.fromisoformat(moment).astimezone(UTC):%dT%H:%M}"


@pytest.fixture
def service(group):
    return Service(group, Queue(name="jobs"))


def test_new_schedule_begins_with_its_next_tick_and_each_is_put_once(service):
    both = service.start(every=3600), service.start(every=3600)
    assert service.at("01T12:59", *both) == []
    assert service.at("01T13:00", *both) == ["01T13:00"]
    assert service.at("01T14:00", *reversed(both)) == ["01T14:00"]
    assert list(Dict(name="jobs.schedules")) == ["report"]


def test_id_has_the_time_in_the_zone_of_the_schedule(service):
    ticker = service.start(cron="0 2 * * *", timezone="Europe/Berlin")
    service.now = seconds("2027-01-02T01:00Z")
    ticker.poll()
    assert service.queue.state("report 2027-01-02T02:00:00+01:00") == "waiting"


def test_process_that_loses_the_race_for_a_tick_puts_nothing(service, monkeypatch):
    slow, quick = service.start(every=3600), service.start(every=3600)
    service.at("01T13:00", quick)

    def overtake(_id):
        monkeypatch.undo()
        assert service.at("01T14:00", quick) == ["01T14:00"]

    monkeypatch.setattr(service.queue, "state", overtake)
    assert service.at("01T14:00", slow, slow) == []
    assert service.at("01T15:00", slow) == ["01T15:00"]


def test_fastest_clock_decides_and_its_death_only_delays_the_next_tick(service):
    slow, fast = service.start(every=3600), service.start(every=3600, ahead_s=300)
    assert service.at("01T12:55", slow, fast) == ["01T13:00"]
    assert service.at("01T13:55", slow) == []
    assert service.at("01T14:00", slow) == ["01T14:00"]


def test_clock_that_is_far_ahead_is_logged(service, caplog):
    slow, fast = service.start(every=60), service.start(every=60, ahead_s=86400)
    service.at("01T12:01", fast, slow)
    assert "86400 s ahead of this host's clock" in caplog.text


@pytest.mark.parametrize("rule", [{"every": 3600}, {"cron": "0 * * * *"}])
def test_missed_ticks_collapse_into_the_latest(service, rule):
    service.start(**rule)
    service.at("20T08:30")
    assert service.at("20T08:31", service.start(**rule), service.start(**rule)) == ["20T08:00"]


def test_tick_is_skipped_while_the_last_job_is_unfinished(service, caplog):
    ticker = service.start(every=3600)
    for _ in range(3):
        service.now += 3600
        ticker.poll()
    assert caplog.text.count("is skipped") == 2
    assert service.at("01T15:30", ticker, ticker) == ["01T13:00"]
    assert service.at("01T16:00", ticker) == ["01T16:00"]


def test_changed_rule_does_not_run_at_the_deploy_and_the_old_one_ends_with_its_worker(service):
    old = service.start(cron="0 2 * * *")
    assert service.at("02T02:00", old) == ["02T02:00"]
    service.at("02T12:00")
    new = service.start(cron="0 3 * * *")
    assert service.at("02T12:01", old, new) == []
    assert service.at("03T02:00", new, old) == ["03T02:00"]
    assert service.at("03T03:00", old, new) == ["03T03:00"]
    assert service.at("04T02:00", new) == []
    service.at("04T12:00")
    assert service.at("04T12:01", service.start(cron="0 3 * * *")) == ["04T03:00"]


def test_tick_that_two_releases_have_in_common_runs_once(service):
    both = service.start(every=3600), service.start(cron="*/30 * * * *")
    assert service.at("01T12:30", *both) == ["01T12:30"]
    assert service.at("01T13:00", *both) == ["01T13:00"]


def test_tick_waits_for_room_in_a_full_queue(group, caplog):
    service = Service(group, Queue(1, name="jobs"))
    ticker = service.start(every=3600)
    service.queue.put("other")
    service.now += 3600
    ticker.poll()
    assert "will try again: Full" in caplog.text
    service.queue.clear()
    assert service.at("01T13:01", ticker) == ["01T13:00"]


def test_record_is_beside_the_queue_of_a_group(group):
    elsewhere = Group(namespace="billing")
    service = Service(group, elsewhere.Queue(name="jobs"))
    assert service.at("01T13:00", service.start(every=3600)) == ["01T13:00"]
    assert (list(elsewhere.Dict(name="jobs.schedules")), list(Dict(name="jobs.schedules"))) == (["report"], [])


def test_private_queue_may_have_a_schedule(group):
    service = Service(group, Queue(private=True))
    assert service.at("01T13:00", service.start(every=3600), service.start(every=3600)) == ["01T13:00"]
