# SPDX-License-Identifier: Apache-2.0
"""The package's logger: with and without `logging`, and in a thread that must not wait for handlers."""

import logging
import queue
import sys
import threading

import pytest

from dthreading._client.process import logger as module
from dthreading._client.process.logger import in_background, logger
from dthreading._system import os_calls
from tests.dthreading.conftest import WAIT_S


@pytest.fixture
def handle_with(monkeypatch):
    """Gives the package a logger and a worker of their own, and makes a function its handler."""
    real = logging.Logger("dthreading", logging.INFO)  # noqa: LOG001 - it is not to be registered
    monkeypatch.setattr(module, "_cached", real)
    monkeypatch.setattr(module, "_worker", module._Worker())

    def install(function):
        handler = logging.Handler()
        handler.emit = function
        handler.addFilter(lambda record: record.pathname == __file__)
        real.addHandler(handler)

    return install


def test_record_has_callers_place_and_respects_level(handle_with):
    records = []
    handle_with(records.append)
    logger.debug("hidden")
    logger.info("%d items", 3)
    (record,) = records
    assert (record.getMessage(), record.funcName) == ("3 items", "test_record_has_callers_place_and_respects_level")


def test_exception_attaches_current_error(handle_with):
    records = []
    handle_with(records.append)
    try:
        raise KeyError
    except KeyError:
        logger.exception("failed")
    assert [(record.levelname, record.exc_info[0]) for record in records] == [("ERROR", KeyError)]


def test_warnings_go_to_stderr_if_logging_is_not_imported(monkeypatch, capsys):
    with monkeypatch.context() as patch:
        patch.setattr(module, "_cached", None)
        patch.delitem(sys.modules, "logging")
        logger.info("hidden")
        logger.warning("%d items", 3)
        logger.error("100%")
    assert capsys.readouterr().err == "3 items\n100%\n"


def test_in_background_does_not_wait_for_handler_and_keeps_order(handle_with):
    may_go_on, handled = threading.Event(), queue.SimpleQueue()
    handle_with(lambda record: handled.put((may_go_on.wait(WAIT_S), record.getMessage(), record.thread)))
    with in_background():
        logger.info("first")
        logger.info("second")
    may_go_on.set()
    for text in ("first", "second"):
        assert handled.get(timeout=WAIT_S) == (True, text, threading.get_ident())


def test_finish_waits_for_queued_records(handle_with, monkeypatch):
    monkeypatch.setattr(module, "FINISH_S", WAIT_S)
    records = []
    handle_with(records.append)
    with in_background():
        logger.info("last words")
        module.finish()
    assert len(records) == 1


def test_finish_starts_no_thread_if_nothing_is_queued(handle_with, monkeypatch):
    started = []
    monkeypatch.setattr(os_calls.Thread, "start", lambda thread: started.append(thread))  # noqa: PLW0108 - a method
    with in_background():
        module.finish()
    assert not started


def test_error_of_handler_goes_to_excepthook_and_later_records_are_handled(handle_with, monkeypatch):
    errors = queue.SimpleQueue()
    monkeypatch.setattr(threading, "excepthook", lambda arguments: errors.put(arguments.exc_value.code))
    handle_with(lambda record: sys.exit(record.getMessage()))
    with in_background():
        logger.info("first")
        logger.info("second")
    assert [errors.get(timeout=WAIT_S) for _ in range(2)] == ["first", "second"]


def test_record_is_handled_by_caller_if_no_thread_can_start(handle_with, monkeypatch):
    def start(_):
        raise RuntimeError("can't start new thread")

    threads = []
    handle_with(lambda _: threads.append(threading.get_ident()))
    monkeypatch.setattr(os_calls.Thread, "start", start)
    with in_background():
        logger.info("text")
    assert threads == [threading.get_ident()]


def test_record_is_printed_with_its_traceback_in_a_program_without_logging(capsys):
    with pytest.raises(KeyError) as raised:
        {}["missing"]
    module._print_record("%d errors", (3,), (raised.type, raised.value, raised.tb))
    printed = capsys.readouterr().err
    assert printed.startswith("3 errors\nTraceback")
    assert "missing" in printed
