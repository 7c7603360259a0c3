# SPDX-License-Identifier: Apache-2.0
"""Exporting, restoring and refusing snapshots. test_core_random_logs.py checks that they preserve the state."""

from __future__ import annotations

from replicas.machine.core import Machine
from replicas.machine.snapshot import without_secrets
from tests.replicas.machine.harness import Bench, Client


def test_exported_snapshot_omits_session_nonces(bench: Bench, ann: Client) -> None:
    """A nonce allows taking over its session. Everything else is preserved, however the bytes are split."""
    ann.attach("Queue", "work", 0, False).put(True, b"x" * 5_000, None)
    whole, nonce = bench.machine.dump(), bench.machine.sessions[ann.id].nonce
    assert nonce in whole
    for step in 3, 1_000, len(whole):
        parts = (whole[start : start + step] for start in range(0, len(whole), step))
        told = b"".join(without_secrets(parts))
        assert nonce not in told
        again = Machine.restore([told])
        again.sessions[ann.id].nonce = nonce
        assert again.dump() == whole
