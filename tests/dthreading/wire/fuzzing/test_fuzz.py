# SPDX-License-Identifier: Apache-2.0
"""Fuzzing in CI: seeded cases under a memory limit, Hypothesis runs, and mutants that the fuzzers must find.

For longer runs use `python -m tests.dthreading.wire.fuzzing.fuzz`.
"""

import random
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from dthreading.errors import ProtocolError
from dthreading.wire import codec
from dthreading.wire.messages import Status
from replicas.daemon.settings.address import BadOptions
from replicas.replica import peer_messages as peers
from tests.dthreading.wire.fuzzing import extreme_targets, fuzz, stateful_targets, stateless_targets
from tests.scale import SCALE

ROOT = Path(__file__).resolve().parents[4]
FRAMES = 60_000 * SCALE

EXAMPLES = settings(derandomize=True, database=None, deadline=None, suppress_health_check=list(HealthCheck))


def test_all_targets_pass_under_memory_limit() -> None:
    """The limit is ten times what the process needs, and half of what one hostile frame once took."""
    command = [sys.executable, "-m", "tests.dthreading.wire.fuzzing.fuzz", "--frames", str(FRAMES)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False, timeout=110 + FRAMES // 500)
    assert done.returncode == 0, done.stdout + done.stderr
    assert " 0 cases failed, seed 0, at most " in done.stdout


@pytest.mark.parametrize("name", list(stateless_targets.STATELESS))
def test_stateless_targets_pass_under_hypothesis(name: str) -> None:
    """Hypothesis draws each choice, prefers edge values, and shrinks a failing case."""
    target = stateless_targets.STATELESS[name]

    @settings(EXAMPLES, max_examples=40)
    @given(st.randoms(use_true_random=False))
    def hold(rng: random.Random) -> None:
        target(rng)

    hold()


@given(st.binary(max_size=300), st.sampled_from(list(stateless_targets.CODECS)))
@settings(EXAMPLES, max_examples=300)
def test_decoder_agrees_with_reference_on_raw_bytes(body: bytes, name: str) -> None:
    stateless_targets.judge(body, name)


def test_fuzzer_reports_that_many_mutated_transactions_are_accepted() -> None:
    said: list[str] = []
    assert fuzz.run({"transactions": fuzz.load()["transactions"]}, 200, 0, said.append) == 0
    (line,) = [line for line in said if line.endswith(" mutated transactions accepted")]
    assert int(line.split()[0]) > 40


def test_same_seed_generates_same_case() -> None:
    """Otherwise a failure could not be reproduced."""
    tables = dict(codec.TAGS)
    bodies = [stateless_targets.words.body(random.Random(f"client-{number}"), tables) for number in range(200)]
    assert bodies == [stateless_targets.words.body(random.Random(f"client-{number}"), tables) for number in range(200)]
    assert len(set(bodies)) > 150


def test_steered_rng_draws_from_given_bytes() -> None:
    """So a coverage-guided fuzzer controls the choices."""
    assert fuzz.Steered(b"\1\2\3").getrandbits(16) == 0x0102
    assert fuzz.Steered(b"\0\0").random() == 0.0
    assert fuzz.Steered(b"").random() == fuzz.Steered(b"").random(), "used up, and still the same each time"
    assert {fuzz.Steered(bytes([byte]) * 50).randrange(4) for byte in range(256)} == {0, 1, 2, 3}


# --- it bites -------------------------------------------------------------------------------------------------------


def found(target: str, cases: int = 1000) -> Exception:
    """The exception of the first case that fails."""
    for number in range(cases):
        try:
            fuzz.load()[target](random.Random(f"{target}-{number}"))
        except Exception as error:
            return error
    raise AssertionError("nothing was found")


def test_fuzzer_finds_and_replays_decoder_mutant(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def refuse(*_: object) -> None:
        raise KeyError("injected")

    monkeypatch.setattr(codec._codec._checks, "__missing__", refuse, raising=False)
    monkeypatch.setattr(type(codec._codec._checks), "__missing__", refuse)
    codec._codec._checks.clear()
    said: list[str] = []
    assert fuzz.run({"client": fuzz.load()["client"]}, 50, 0, said.append) > 0
    line = next(line for line in said if "again:" in line)
    assert fuzz.again(fuzz.load(), line.split()[-1]) == 1
    assert "injected" in capsys.readouterr().err


def test_fuzzer_finds_missing_schema_check(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(codec._codec._checks, 15, lambda fields: codec.messages.Call._make(fields[1:8]))
    assert isinstance(found("client"), AssertionError | TypeError)


def test_fuzzer_finds_missing_peer_validator(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without the check that a message's fields are consistent, consensus itself fails to decode them."""
    monkeypatch.setattr(peers.codec._checks, "validators", {})
    peers.codec._checks.clear()
    error = found("replicas")
    assert (type(error), str(error)) == (ValueError, "a configuration entry is cut short")
    peers.codec._checks.clear()


def test_fuzzer_finds_session_hijacking_mutant(monkeypatch: pytest.MonkeyPatch) -> None:
    """If a connection is trusted before its Resume is verified, the honest client soon loses its service."""
    from replicas.replica.core import Replica

    genuine = Replica.on_client_message

    def believing(self: Any, connection: int, message: Any, body: bytes) -> None:
        if isinstance(message, codec.messages.Resume):
            self.clients.link(connection).session = message.session
        genuine(self, connection, message, body)

    monkeypatch.setattr(Replica, "on_client_message", believing)
    assert isinstance(found("clients"), AssertionError)


def test_fuzzer_finds_diverging_replica(monkeypatch: pytest.MonkeyPatch) -> None:
    """The mutant skips a command that only the other replicas can decode."""
    from replicas.machine.core import Machine

    genuine = Machine._command
    skipped: list[Machine] = []

    def forgetful(self: Machine, value: bytes) -> None:
        if self.applied == 30 and not skipped:
            skipped.append(self)
            return
        genuine(self, value)

    monkeypatch.setattr(Machine, "_command", forgetful)
    found_in = None
    for number in range(20):
        skipped.clear()
        try:
            stateful_targets.clients(random.Random(f"clients-{number}"))
        except AssertionError as error:
            found_in = str(error)
            break
    assert found_in is not None


def test_fuzzer_finds_missing_value_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each of these once crashed a replica: too many digits, an invalid address in the log, an error of 20 MB."""
    with monkeypatch.context() as mutant:
        mutant.setattr("replicas.replica.members.member_requests.DIGITS_MAX", 10**9)
        assert isinstance(found("absurd"), ValueError)
    with monkeypatch.context() as mutant:
        mutant.setattr(extreme_targets, "address_error", lambda query: "")
        assert isinstance(found("absurd"), BadOptions)
    with monkeypatch.context() as mutant:
        mutant.setattr("replicas.machine.call_checks._longest", lambda *words: 0)
        assert isinstance(found("absurd"), AssertionError)


def test_fuzzer_finds_missing_check_of_a_step(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without it, an item is stored with a priority that no queue can sort."""
    monkeypatch.setattr("replicas.objects.queues.contents.QueueContents.check_priority", lambda _, given: given)
    assert found("transactions")


def test_fuzzer_finds_missing_reply_check(monkeypatch: pytest.MonkeyPatch) -> None:
    from dthreading._client.session import core

    monkeypatch.setattr(core, "check_reply", lambda reply: Status(reply.status))
    assert isinstance(found("servers"), ValueError)


def test_value_error_is_not_a_protocol_error() -> None:
    """msgpack's errors are ValueErrors, as ProtocolError is, and the fuzzer must tell them apart."""
    assert not issubclass(ValueError, ProtocolError)
