# SPDX-License-Identifier: Apache-2.0
"""`dthreading why --trace`: the trace events that are made of a replica's recorded changes."""

import errno
import io
import json
import signal
from types import SimpleNamespace

import pytest

from dthreading._client.discovery import admin_client, resolve
from dthreading._client.discovery.admin_client import with_connection
from dthreading.commands.show import trace
from tests.dthreading.commands.harness import LEADER, entry, party


def begins(span, at_us, *, waits=False, **fields):
    return party(span, span=span, at_us=at_us, waits=waits, **fields)


def ends(span, at_us):
    return {"span": span, "at_us": at_us}


def answer(now_us, *changes, has_gap=False):
    return {"now_us": now_us, "changes": list(changes), "has_gap": has_gap}


@pytest.fixture
def record(command, fake_group, tmp_path):
    """Runs the command with these answers of the replica. Returns its result, and the events by their phase."""
    fake_group.objects = [entry("orders")]
    file = tmp_path / "trace.json"

    def record(*answers):
        fake_group.answer("trace", *answers)
        result = command("why", "orders", "--trace", file, "--for", 0, "--json")
        events = json.loads(file.read_text())["traceEvents"] if file.exists() else []
        return result, {phase: [one for one in events if one["ph"] == phase] for phase in {one["ph"] for one in events}}

    handlers = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}
    yield record
    for number, handler in handlers.items():
        signal.signal(number, handler)


def test_holds_share_a_row_and_waits_are_counted(record):
    result, events = record(
        answer(1000, begins(1, 1000, fence=5)),
        answer(1900, begins(2, 1100, waits=True), ends(1, 1400), ends(2, 1400), begins(3, 1400)),
    )
    spans = [(one["name"], one["cat"], one["tid"], one["ts"], one["dur"]) for one in events["X"]]
    assert spans == [("job1.py", "hold", 1, 0, 400), ("job2.py", "wait", 2, 100, 300), ("job3.py", "hold", 1, 400, 500)]
    assert [one["args"].get("goes_on") for one in events["X"]] == [None, None, True]
    assert [(one["ts"], one["args"]["calls"]) for one in events["C"]] == [(100, 1), (400, 0), (900, 0)]
    assert json.loads(result.out).items() >= {"holds": 2, "waits": 1, "gaps": 0}.items()


def test_earlier_hold_is_drawn_from_its_start(record):
    _, events = record(answer(5_000_000, begins(1, 5_000_000, for_s=2)), answer(5_000_100))
    assert [(one["ts"], one["dur"]) for one in events["X"]] == [(0, 2_000_100)]


def test_gap_is_marked_and_reported(record):
    result, events = record(answer(0), answer(100, has_gap=True))
    assert len(events["i"]) == json.loads(result.out)["gaps"] == 1
    assert "something is missing" in result.err


def test_file_is_complete_if_replica_is_lost(record):
    result, events = record(answer(0, begins(1, 0)), ConnectionResetError("reset"))
    assert (result.code, len(events["X"])) == (1, 1)
    assert f"{LEADER} did not answer: reset" in result.err


def test_recording_is_not_overwritten_through_second_address_of_host(record, fake_group, monkeypatch):
    connection = fake_group.with_connection(None, LEADER, lambda ask: SimpleNamespace(ask=ask))
    monkeypatch.setattr(trace, "admin_client", SimpleNamespace(with_connection=with_connection))  # the real one
    monkeypatch.setattr(resolve, "endpoints", lambda _: [resolve.numeric("127.0.0.1:1")] * 2)
    monkeypatch.setattr(admin_client, "with_credentials", lambda _, endpoint: (endpoint, None))
    monkeypatch.setattr(admin_client, "connect", lambda *_: None)
    monkeypatch.setattr(admin_client, "_Connection", lambda *_: connection)
    result, events = record(answer(0, begins(1, 0)), ConnectionResetError("reset"), answer(100))
    assert (result.code, len(events["X"])) == (1, 1)


def test_refusal_writes_no_file(record):
    assert record({"refused": "too many traces"}) == ((2, "", "dthreading: too many traces\n"), {})


class FullDisk(io.RawIOBase):
    def writable(self):
        return True

    def write(self, data):
        raise OSError(errno.ENOSPC, "No space left on device")


MANY_WAITS = [begins(span, 0, waits=True) for span in range(1000)]


@pytest.mark.parametrize(
    ("first", "later"), [(MANY_WAITS, []), ([], MANY_WAITS), ([], [])], ids=["at the start", "midway", "at the end"]
)
def test_write_error_names_the_file(record, monkeypatch, tmp_path, first, later):
    file = io.TextIOWrapper(io.BufferedWriter(FullDisk()))
    monkeypatch.setattr(trace, "Path", lambda _: SimpleNamespace(open=lambda *_, **__: file))
    result, _ = record(answer(0, *first), answer(100, *later))
    assert (result.code, result.out) == (1, "")
    assert result.err.endswith(f"{tmp_path / 'trace.json'} cannot be written: No space left on device\n")
    assert file.closed
