# SPDX-License-Identifier: Apache-2.0
"""Starts programs that use the embedded group, and finds the replicas that they have started."""

import contextlib
import os
import subprocess
import sys
import textwrap
from pathlib import Path

ROOT = Path(__file__).resolve().parents[4]


def replicas_in(path: Path) -> list[int]:
    found = []
    for entry in Path("/proc").iterdir():
        with contextlib.suppress(OSError):
            words = (entry / "cmdline").read_bytes().split(b"\0")
            if b"--embedded" in words and any(word.startswith(bytes(path)) for word in words):
                found.append(int(entry.name))
    return found


PROGRAM = """
import os, sys
from dthreading._client.transport import runtime
from dthreading._client.session.calls import ACQUIRE, CHANGE, GET, PUT, READ, RELEASE, Target
from dthreading.wire.messages import Lifetime
lock = Target("test", "orders", "Lock", (), Lifetime.NAMED)
client = runtime.client()
answer = client.call(lock, "acquire", (True, runtime.thread_token()), ACQUIRE)
print(answer.value, client.cluster, flush=True)
client.call(lock, "release", (answer.value,), RELEASE)
"""


def program(lines: str = PROGRAM) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, "-c", textwrap.dedent(lines)],
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
