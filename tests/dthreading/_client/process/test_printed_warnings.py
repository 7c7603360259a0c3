# SPDX-License-Identifier: Apache-2.0
"""Warnings that go to standard error once, and cannot make a program fail."""

import io
import logging
import os
import subprocess
import sys
from types import SimpleNamespace

import pytest

from dthreading._client.process import logger
from dthreading._client.process.logger import warn_once

PROGRAM = "from dthreading._client.process.logger import warn_once; warn_once('careful')"


@pytest.fixture(autouse=True)
def _nothing_printed(monkeypatch):
    monkeypatch.setattr(logger, "_printed", {})


def test_each_message_is_printed_once_and_not_logged(capsys, caplog):
    for message in ("100%s", "other", "100%s"):
        warn_once(message)
    assert capsys.readouterr().err == "dthreading: 100%s\ndthreading: other\n"
    assert not caplog.records


def test_number_of_warnings_is_limited(capsys):
    for number in range(logger.WARNINGS_MAX + 1):
        warn_once(str(number))
    assert len(capsys.readouterr().err.splitlines()) == logger.WARNINGS_MAX


@pytest.mark.parametrize("name", ["dthreading", None])
def test_level_of_logger_hides_warning(capsys, caplog, name):
    caplog.set_level(logging.ERROR, name)
    warn_once("careful")
    assert not capsys.readouterr().err


def test_disabled_logging_hides_warning(capsys):
    logging.disable(logging.WARNING)
    try:
        warn_once("careful")
    finally:
        logging.disable(logging.NOTSET)
    assert not capsys.readouterr().err


@pytest.mark.parametrize("base", [object, io.StringIO])
def test_stderr_that_writes_to_a_logger_is_bypassed(capfd, caplog, monkeypatch, base):
    class ToLogger(base):
        def write(self, text):
            logging.getLogger("shop").error(text)

    with monkeypatch.context() as patch:
        patch.setattr(sys, "stderr", ToLogger())
        warn_once("careful")
    assert capfd.readouterr().err == "dthreading: careful\n"
    assert not caplog.records


def test_stderr_whose_class_has_no_write_is_bypassed(capfd, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(sys, "stderr", SimpleNamespace(write=logging.getLogger("shop").error))
        warn_once("careful")
    assert capfd.readouterr().err == "dthreading: careful\n"


@pytest.mark.parametrize("captures_descriptor", [False, True])
def test_notebook_gets_warning_through_its_stream_unless_it_captures_the_descriptor(
    capfd, monkeypatch, captures_descriptor
):
    shown = []

    class OutStream(io.TextIOBase):
        __module__ = "ipykernel.iostream"
        write = staticmethod(shown.append)

        def fileno(self):
            return 3 if captures_descriptor else super().fileno()

    with monkeypatch.context() as patch:
        patch.setattr(sys, "stderr", OutStream())
        warn_once("careful")
    line = "dthreading: careful\n"
    assert ("".join(shown), capfd.readouterr().err) == (("", line) if captures_descriptor else (line, ""))


def test_missing_or_closed_stderr_is_no_error(capfd, monkeypatch):
    closed = io.StringIO()
    closed.close()
    for stream in (None, closed):
        with monkeypatch.context() as patch:
            patch.setattr(sys, "stderr", stream)
            warn_once(repr(stream))
    assert not capfd.readouterr().err


def test_broken_pipe_as_stderr_does_not_change_the_exit_status():
    reader, writer = os.pipe()
    os.close(reader)
    with os.fdopen(writer, "wb") as broken:
        program = subprocess.run([sys.executable, "-W", "error", "-c", PROGRAM], stderr=broken, check=False)
    assert program.returncode == 0


@pytest.mark.parametrize(
    ("setup", "is_written"),
    [
        ("sys.stderr = ToLogger(); os.close(2); file = open('file', 'w')", False),
        ("sys.stderr = ToLogger(); file = open('file', 'w'); os.dup2(file.fileno(), 2)", True),
        ("os.close(2); file = open('file', 'w')", True),
    ],
    ids=["data file", "redirected", "reopened"],
)
def test_file_under_descriptor_2_gets_warning_only_if_it_is_standard_error(tmp_path, setup, is_written):
    program = f"import os, sys\nclass ToLogger: write = flush = lambda *_: None\n{setup}\n{PROGRAM}"
    subprocess.run([sys.executable, "-c", program], cwd=tmp_path, check=True)
    assert ("careful" in (tmp_path / "file").read_text()) is is_written
