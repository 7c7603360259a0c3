# SPDX-License-Identifier: Apache-2.0
"""What a session's nonce tells about the process that owns it."""

import pytest

from dthreading._system import nonces

HERE = b"boot 1"
RANDOM = bytes(range(16))


def nonce(*, began=1000, stack=0x7000, space=HERE, pid=42, random=RANDOM):
    return nonces.make_nonce(nonces.marked(random, began, stack), space, pid)


def test_pid_is_read_only_in_same_pid_space():
    assert nonces.pid_space_in(nonce()) == HERE
    assert nonces.process_in(nonce(), HERE) == 42
    assert nonces.process_in(nonce(), b"boot 2") == 0
    assert nonces.process_in(nonce(space=b""), b"") == 0


@pytest.mark.parametrize("end", [b"", b"/", b"/-1", b"/4x", b"/12345678901"])
def test_malformed_pid_is_read_as_zero(end):
    assert nonces.process_in(RANDOM + HERE + end, HERE) == 0


def test_nonce_without_mark_or_pid_space_has_no_owner():
    unmarked = nonces.make_nonce(RANDOM, HERE, 42)
    assert nonces.program_in(unmarked) is None
    assert nonces.program_in(nonce(space=b"")) is None


def test_exec_changes_program_but_not_process():
    before, after = nonces.program_in(nonce()), nonces.program_in(nonce(stack=0x7008))
    assert before.process == after.process
    assert before.program != after.program


def test_reused_pid_is_another_process():
    assert nonces.program_in(nonce()).process != nonces.program_in(nonce(began=1001)).process


@pytest.mark.parametrize(
    ("began", "other", "expected"),
    [(900, 1000, True), (1002, 1000, True), (1003, 1000, False), (2**24 - 5, 2**24 + 5, True), (0, 400_000, False)],
    ids=["earlier", "together", "later", "across wraparound", "too long before to tell"],
)
def test_is_no_younger_compares_start_times(began, other, expected):
    assert nonces.is_no_younger(nonce(began=began), nonce(began=other)) is expected


def test_is_no_younger_is_false_across_pid_spaces():
    assert not nonces.is_no_younger(nonce(began=900, space=b"boot 2"), nonce())


def test_sessions_of_one_program_share_presence_file():
    assert nonces.presence_of(nonce()) == nonces.presence_of(nonce(random=bytes(16)))
    assert nonces.presence_of(nonce()) != nonces.presence_of(nonce(pid=43))
