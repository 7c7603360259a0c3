# SPDX-License-Identifier: Apache-2.0
"""Commands arrive unchanged through any login shell, and only their own output comes back."""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from replicas.installing.remote.ssh import LOGIN_FAILED, connections

Login = Callable[..., "subprocess.CompletedProcess[bytes]"]

ECHO = "import json, sys; print(json.dumps([*sys.argv[1:], sys.stdin.read()])); sys.stderr.write('mine'); sys.exit(3)"
WORDS = ["", "it's", '"a"', "a\\", "\\\\", "\\n\\c", "a!b", "two\nlines", "$HOME `id` (x) {a,b} *", "é1", "%s", "~"]


@pytest.fixture
def login(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Login:
    """Runs a command through an `ssh` that starts a login shell on this machine."""
    monkeypatch.setenv("PATH", f"{tmp_path}{os.pathsep}{os.environ['PATH']}")

    def run(*command: str, shell: str = "sh", before: str = "", after: str = "") -> subprocess.CompletedProcess[bytes]:
        lines = ["#!/bin/sh", f"export HOME={tmp_path}", "for last; do :; done", before, f'{shell} -c "$last"', after]
        (tmp_path / "ssh").write_text("\n".join(lines))
        (tmp_path / "ssh").chmod(0o755)
        with connections() as connect:
            return connect(["one"])(command, b"input")

    return run


@pytest.mark.parametrize("shell", ["sh", "bash", "fish --no-config", "tcsh"])
def test_arguments_survive_login_shell(login: Login, shell: str) -> None:
    if shutil.which(shell.split(maxsplit=1)[0]) is None:
        pytest.skip(f"{shell} is not installed")
    done = login(sys.executable, "-c", ECHO, *WORDS, shell=shell)
    assert (done.returncode, json.loads(done.stdout), done.stderr) == (3, [*WORDS, "input"], b"mine")


@pytest.mark.parametrize("noise", [r"printf '\033]0;title\007'", """echo '{"a": 1}'""", "printf warning >&2", "set -x"])
def test_output_of_login_is_dropped(login: Login, noise: str) -> None:
    done = login(sys.executable, "-c", ECHO, before=noise, after=f"{noise}; exit 1")
    assert (done.returncode, done.stdout, done.stderr) == (3, b'["input"]\n', b"mine")


@pytest.mark.parametrize(
    ("before", "message"), [("echo Use ubuntu.; exit 0", b"Use ubuntu."), ("exit 0", b"without running the command")]
)
def test_login_that_skips_command_is_a_failure(login: Login, before: str, message: bytes) -> None:
    done = login("true", before=before)
    assert done.returncode == LOGIN_FAILED
    assert message in done.stderr
