# SPDX-License-Identifier: Apache-2.0
"""What is logged, and when `on_lost` is called, as the state of a session changes."""

import logging
import queue
import threading
from unittest.mock import Mock

import pytest

from dthreading._client.session.lease import State
from dthreading._client.settings.config import Settings
from dthreading._client.transport import session_events
from dthreading._client.transport.long_waits import LONG_S
from dthreading._client.transport.session_events import LossHandler, Reporter, SilenceLog
from dthreading.errors import GroupUnreachable
from dthreading.wire.messages import Ended, Lifetime
from tests.dthreading._client.log_messages import logged_by
from tests.dthreading._client.session.harness import Script, opened, target
from tests.dthreading.conftest import WAIT_S

SETTINGS = Settings(servers=("replica:1",), lease=10.0)


@pytest.fixture(autouse=True)
def logged(caplog, monkeypatch):
    """Returns the messages so far. The process holds nothing."""
    monkeypatch.setattr(session_events, "holders", [])
    monkeypatch.setattr(session_events, "on_session_lost", [])
    caplog.set_level(logging.INFO, "dthreading")
    return lambda: logged_by(session_events, caplog)


def reporter_for(settings):
    return Reporter(settings, LossHandler(settings))


def lost_session(*targets):
    script = opened()
    for one in targets:
        script.call(one)
    script.receive(Ended(script.session.id))
    return script.session


def test_loss_of_session_that_held_nothing_is_logged_once_as_info(logged):
    reporter, session = reporter_for(SETTINGS), lost_session(target())
    reporter.report(session)
    reporter.report(session)
    (message,) = logged()
    assert message.startswith("INFO: session 7 is over, and held nothing")


def test_loss_of_private_objects_is_an_error_that_names_the_first(logged):
    targets = [target(f"lock {n}", Lifetime.PRIVATE) for n in range(session_events.NAMES_MAX + 2)]
    reporter_for(SETTINGS).report(lost_session(*targets))
    (message,) = logged()
    assert message.startswith("ERROR: session 7 is lost")
    assert "in use: Lock 'lock 0', " in message
    assert message.endswith(" and 2 more")


def test_loss_is_logged_before_a_cancelled_block_can_release_or_exit(logged):
    logged_before = []
    session_events.holders.append(lambda _: True)
    session_events.on_session_lost.append(lambda _: session_events.holders.clear())
    session_events.on_session_lost.append(lambda _: logged_before.extend(logged()))
    reporter_for(SETTINGS).report(lost_session(target()))
    (message,) = logged()
    assert message.startswith("ERROR: session 7 is lost")
    assert logged_before == [message]


def test_blocks_are_cancelled_even_if_the_loss_cannot_be_logged(monkeypatch):
    notified = []
    session_events.on_session_lost.append(notified.append)
    monkeypatch.setattr(session_events.logger, "info", Mock(side_effect=ValueError))
    monkeypatch.setattr(threading, "excepthook", Mock())
    reporter_for(SETTINGS).report(lost_session())
    assert notified == [("", 7)]
    threading.excepthook.assert_called_once()


@pytest.mark.parametrize(("is_holding", "level"), [(False, "INFO"), (True, "WARNING")])
def test_jeopardy_and_recovery_are_warnings_only_for_a_holder(logged, is_holding, level):
    session_events.holders.append(lambda _: is_holding)
    reporter, session = reporter_for(SETTINGS), opened().session
    for session.state in (State.CONNECTED, State.JEOPARDY, State.CONNECTED):
        reporter.report(session)
    jeopardy, recovery = logged()
    assert jeopardy.startswith(f"{level}: session 7 is in jeopardy")
    assert "for 5 s, which is half a lease" in jeopardy
    assert recovery == f"{level}: session 7 is safe again"


def test_on_lost_runs_in_another_thread_and_replaces_default_listeners():
    notified, calls = [], queue.SimpleQueue()
    session_events.on_session_lost.append(notified.append)
    settings = SETTINGS._replace(on_lost=lambda lost: calls.put((lost.session, threading.current_thread().name)))
    reporter_for(settings).report(lost_session())
    assert calls.get(timeout=WAIT_S) == (7, "dthreading-on-lost")
    assert notified == []
    reporter_for(SETTINGS).report(lost_session())
    assert notified == [("", 7)]


@pytest.mark.parametrize(
    ("settings", "error", "after_s"),
    [
        (SETTINGS, None, SETTINGS.lease),
        (SETTINGS, GroupUnreachable("refused"), LONG_S),
        (SETTINGS._replace(servers=()), GroupUnreachable("starting"), SETTINGS.lease),
    ],
    ids=["no error", "error", "embedded group"],
)
def test_silence_is_logged_once_per_outage(logged, settings, error, after_s):
    silence_log, script = SilenceLog(settings), Script()
    for now in (0.0, after_s - 0.1):
        silence_log.update(script.session, now, error)
    assert logged() == []
    for now in (after_s, 100.0):
        silence_log.update(script.session, now, error)
    script.open()
    silence_log.update(script.session, 101.0, None)
    warning, recovery = logged()
    assert warning.startswith(f"WARNING: no replica has answered for {after_s:.0f} s")
    assert recovery == "INFO: a replica answers again"


def test_failure_to_log_refusal_does_not_escape(monkeypatch):
    """`Service.wake_callers` would never wake the remaining callers."""
    on_lost, errors = Mock(), []
    monkeypatch.setattr(threading, "excepthook", lambda raised: errors.append(raised.exc_type))
    monkeypatch.setattr(logging.getLogger("dthreading"), "makeRecord", Mock(side_effect=LookupError))
    Reporter(SETTINGS, on_lost).report_refusal(Mock(is_copy=True, policy=Mock(is_ignored=False)))
    assert errors == [LookupError]
    on_lost.handle.assert_called_once()
