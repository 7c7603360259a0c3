# SPDX-License-Identifier: Apache-2.0
"""`dthreading why --trace` records every hold and every wait in log order."""

import itertools
import json
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from dthreading.wire.messages import Call, Reply, Status
from tests.cluster import ROOT, Cluster
from tests.replicas.daemon.page.scenarios import holding, typed
from tests.system.programs import PATIENCE_S


@contextmanager
def recording(group: Cluster, name: str, file: Path) -> Iterator[subprocess.Popen[str]]:
    command = [sys.executable, "-m", "dthreading.commands", "why", name, "--trace", str(file), "--for", "inf"]
    with subprocess.Popen(command, env=group.client_environment(), cwd=ROOT, stderr=subprocess.PIPE, text=True) as why:
        try:
            assert why.stderr.readline().startswith("recording ")
            yield why
        finally:
            why.kill()


def spans(file: Path, kind: str) -> list[dict[str, Any]]:
    return [event for event in json.loads(file.read_text())["traceEvents"] if event.get("cat") == kind]


def test_trace_records_every_hold_and_wait(group: Cluster, tmp_path: Path) -> None:
    file = tmp_path / "trace.json"
    with holding(group, "busy", label="first") as first, holding(group, label="second") as second:
        handle = second.attach("Lock", "busy")
        with recording(group, "busy", file) as why:
            second.say(Call(second.session, 1, 1, handle, "acquire", (True, 7), False))
            group.until(lambda: group.leader().ask("locks", "busy")[0]["waiting"])
            first.call(1, "release", None)
            while second.expect(Reply).status != Status.OK:
                pass
            for _ in range(100):
                second.call(handle, "release", None)
                fence = second.call(handle, "acquire", True, 7)
            why.send_signal(signal.SIGINT)
            assert why.wait(PATIENCE_S) == 0
    holds, (wait,) = spans(file, "hold"), spans(file, "wait")
    assert [hold["args"]["fence"] for hold in holds] == list(range(fence - 101, fence + 1))
    assert all(one["ts"] + one["dur"] <= other["ts"] for one, other in itertools.pairwise(holds))
    assert (holds[0]["ts"], holds[-1]["args"]["goes_on"]) == (0, True)
    assert (wait["args"]["operation"], wait["ts"] + wait["dur"]) == ("Lock.acquire", holds[1]["ts"])
    events = json.loads(file.read_text())["traceEvents"]
    assert [span["name"] for span in (*holds[:2], wait)] == ["first", "second", "second"]
    assert len({hold["tid"] for hold in holds} - {wait["tid"]}) == 1
    assert [event["args"]["calls"] for event in events if event["ph"] == "C"] == [1, 0, 0]


def test_trace_is_saved_when_replica_dies(tmp_path: Path) -> None:
    file = tmp_path / "trace.json"
    with Cluster(1, memory=True) as alone, alone.client() as raw:
        raw.open(600_000)
        raw.call(raw.attach("Semaphore", "permits", 2), "acquire", True)
        with recording(alone, "permits", file) as why:
            alone.kill()
            assert why.wait(PATIENCE_S) == 1
            assert "did not answer" in why.stderr.read()
    assert len(spans(file, "hold")) == 1


@pytest.mark.parametrize(
    ("words", "why"),
    [
        (("held", "--for", "1"), "--for takes"),
        (("held", "--trace", "FILE", "--for", "nan"), "--for takes"),
        (("held", "--trace", "FILE/below"), "cannot write"),
        (("absent", "--trace", "FILE"), "there is no object"),
    ],
)
def test_invalid_arguments_leave_trace_file_untouched(
    group: Cluster, tmp_path: Path, words: tuple[str, ...], why: str
) -> None:
    file = tmp_path / "trace.json"
    file.write_text("former")
    with holding(group, "held"):
        done = typed(group.client_environment(), "why", *(word.replace("FILE", str(file)) for word in words), code=2)
    assert why in done.stderr
    assert file.read_text() == "former"
