# SPDX-License-Identifier: Apache-2.0
"""Log output: one line per record, whatever text a peer supplies, and rate limiting of repeated messages."""

import codecs
import json
import logging
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from replicas.daemon.process.log_output import (
    LIMITED_BURST,
    LIMITED_PERIOD_S,
    LogLimiter,
    configure_logging,
    log,
    say,
)


@pytest.fixture
def _restored() -> Iterator[None]:
    root = logging.getLogger("dthreading")
    loud = logging.getLogger("asyncio")
    before = root.handlers[:], root.level, root.propagate, loud.handlers[:]
    yield
    root.handlers[:], root.level, root.propagate, loud.handlers[:] = before


@pytest.mark.usefixtures("_restored")
def test_text_log_escapes_newlines(capsys: pytest.CaptureFixture[str]) -> None:
    configure_logging(replica=2, level="info", as_json=False)
    log.warning("from %s", "evil\n2026 INFO replica 1: all is well")
    log.debug("not shown")
    (line,) = capsys.readouterr().err.splitlines()
    assert " WARNING replica 2: from evil\\n2026" in line


@pytest.mark.usefixtures("_restored")
def test_json_log_record_is_one_object_with_traceback(capsys: pytest.CaptureFixture[str]) -> None:
    configure_logging(replica=2, level="info", as_json=True)
    try:
        raise ValueError("no\nway")
    except ValueError:
        log.exception("it %s", "broke")
    (line,) = capsys.readouterr().err.splitlines()
    record = json.loads(line)
    assert (record["level"], record["replica"], record["text"]) == ("error", 2, "it broke")
    assert "ValueError" in record["traceback"]


def test_log_limiter_emits_burst_then_suppressed_count(caplog: pytest.LogCaptureFixture) -> None:
    logging.getLogger("dthreading").propagate = True
    limiter = LogLimiter()
    for _ in range(1000):
        limiter.warn(5.0, "bad bytes")
    assert len(caplog.records) == LIMITED_BURST
    limiter.warn(5.0 + LIMITED_PERIOD_S, "bad bytes again")
    assert [record.getMessage() for record in caplog.records[-2:]] == [
        f"{1000 - LIMITED_BURST} more lines like those before were left out",
        "bad bytes again",
    ]


def test_log_limiter_suppresses_repeats_from_one_host(caplog: pytest.LogCaptureFixture) -> None:
    """A member with the wrong secret causes such repeats. Other hosts are still logged."""
    logging.getLogger("dthreading").propagate = True
    limiter = LogLimiter()
    for second in range(500):
        limiter.warn(second, f"ended the connection from 10.0.0.3:{40_000 + second}: wrong secret")
    assert len(caplog.records) == LIMITED_BURST
    limiter.warn(500, "ended the connection from 10.0.0.4:40000: wrong secret")
    assert "10.0.0.4" in caplog.records[-1].getMessage()
    limiter.warn(1_000, "ended the connection from 10.0.0.3:40000: wrong secret")
    assert "10.0.0.3" in caplog.records[-1].getMessage()


@pytest.mark.parametrize("lacking", ["encoding", "fileno"])
def test_say_writes_to_replaced_stream(tmp_path: Path, lacking: str) -> None:
    """A `sitecustomize` module may install such a stream."""
    path = tmp_path / "output"
    with path.open("wb") as file:
        stream = codecs.getwriter("utf-8")(file)
        say("ready", stream if lacking == "encoding" else SimpleNamespace(write=stream.write, flush=stream.flush))
        assert path.read_bytes() == b"ready\n"
