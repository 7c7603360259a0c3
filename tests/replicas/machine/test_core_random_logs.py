# SPDX-License-Identifier: Apache-2.0
"""The snapshots of random logs: a damaged one is refused, and none depends on the interpreter's hashes."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from dthreading.errors import ProtocolError
from dthreading.wire.codec import pack, unpack
from replicas.machine.bugs import NewerFormat
from replicas.machine.core import Machine
from tests.replicas.machine.random_logs.drawing import draw


def test_truncated_snapshot_is_refused() -> None:
    whole = draw(2).replay().dump()
    Machine.restore([whole])
    for length in [*range(0, len(whole), 97), len(whole) - 1]:
        with pytest.raises(ProtocolError, match="cut short"):
            Machine.restore([whole[:length]])


def test_snapshot_of_unknown_format_is_refused() -> None:
    """A record of an unknown type is refused as well."""
    whole = Machine().dump()
    length = int.from_bytes(whole[:4], "big")
    kind, _, *rest = unpack(whole[4 : 4 + length])

    def framed(record: object) -> bytes:
        return len(pack(record)).to_bytes(4, "big") + pack(record)

    assert Machine.restore([framed((kind, 1, *rest)), whole[4 + length :]]).dump() == whole
    with pytest.raises(NewerFormat, match="format 99"):
        Machine.restore([framed((kind, 99, *rest)), whole[4 + length :]])
    with pytest.raises(NewerFormat, match="unknown kind 77"):
        Machine.restore([framed((77, 1)), whole])


PRINT_DUMP = """
import sys
sys.path.insert(0, ".")
from tests.replicas.machine.random_logs.drawing import draw
for seed in range(12):
    machine = draw(seed).replay()
    print(machine.digest.hex(), machine.dump().hex())
"""


def test_state_is_independent_of_hash_seed() -> None:
    """Nothing depends on the order of a set or on hash()."""
    root = Path(__file__).resolve().parents[3]
    outputs = {
        subprocess.run(
            [sys.executable, "-c", PRINT_DUMP],
            check=True, cwd=root, capture_output=True, timeout=60, env={**os.environ, "PYTHONHASHSEED": seed},
        ).stdout
        for seed in ("0", "1", "4711")
    }  # fmt: skip
    assert len(outputs) == 1
