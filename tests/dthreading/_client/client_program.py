# SPDX-License-Identifier: Apache-2.0
"""Runs a client program in a subprocess against the fake replica and checks its output."""

import os
import subprocess
import sys
import textwrap
from pathlib import Path

lazy from tests.dthreading._client.fake_replica import Fake

__all__ = ["Program"]

ROOT = Path(__file__).resolve().parents[3]

PRELUDE = """
import atexit, os, signal, sys, threading, time
from dthreading._client.transport import runtime
from dthreading.errors import *
from dthreading._client.session.calls import ACQUIRE, CHANGE, READ, RELEASE, TRY_ACQUIRE, WAIT_CONDITION, Answer, Target
from dthreading.wire.messages import Lifetime

def target(name="orders"):
    return Target("test", name, "Lock", (), Lifetime.NAMED)

def call(*arguments, **more):
    return runtime.client().call(*arguments, **more)

def say(*words):
    print(*words, flush=True)
"""


class Program(subprocess.Popen[str]):
    """A child process that runs the prelude and then the given lines."""

    def __init__(self, fake: Fake, secret: Path, lines: str, tmp_path: Path, *options: str) -> None:
        script = tmp_path / "program.py"
        script.write_text(PRELUDE + textwrap.dedent(lines))
        environment = {
            **os.environ,
            "DTHREADING_SERVERS": fake.address,
            "DTHREADING_SECRET_FILE": str(secret),
            "DTHREADING_NAMESPACE": "test",
            "PYTHONPATH": str(ROOT),
        }
        super().__init__(
            [sys.executable, "-W", "error", *options, str(script)],
            env=environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

    def read_line(self) -> str:
        assert self.stdout is not None
        return self.stdout.readline().strip()

    def ends(self, status: int = 0, *, says: str = "", complains: str = "") -> None:
        output, errors = self.communicate(timeout=30)
        assert self.returncode == status, errors
        assert says in output, output
        if complains:
            assert complains in errors
        else:
            assert not errors, errors
