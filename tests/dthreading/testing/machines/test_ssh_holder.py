# SPDX-License-Identifier: Apache-2.0
"""The far end of an ssh connection, run here directly: its standard input stands for the connection."""

import signal
import subprocess
import sys

import pytest

from dthreading.testing.machines import ssh_holder
from dthreading.testing.pipes import TEXT_PIPES, read_line, write_json


@pytest.fixture
def holder():
    with subprocess.Popen([sys.executable, "-I", "-S", ssh_holder.__file__], **TEXT_PIPES) as process:
        yield process


def start(holder, script, folder):
    write_json(holder, {"files": {}, "words": ["sh", "-c", script], "folder": str(folder), "environment": {"A": "b"}})


def test_files_are_private_and_removed_at_end_of_input(holder, tmp_path):
    secret = tmp_path / "run" / "secret"
    write_json(holder, {"files": {str(secret): "text"}, "remove": [str(secret.parent)]})
    assert read_line(holder) == "ready\n"
    assert (secret.read_text(), secret.stat().st_mode & 0o777) == ("text", 0o600)
    holder.stdin.close()
    assert holder.wait() == 0
    assert not secret.parent.exists()


def test_file_is_replaced_without_disturbing_its_readers(holder, tmp_path):
    """A starting replica may be reading the secret when the holder for the workers of its host writes it again."""
    secret = tmp_path / "secret"
    secret.write_text("old")
    with secret.open() as reader:
        write_json(holder, {"files": {str(secret): "new"}, "remove": []})
        assert read_line(holder) == "ready\n"
        assert (reader.read(), secret.read_text()) == ("old", "new")


def test_program_gets_folder_and_environment_and_sets_exit_code(holder, tmp_path):
    start(holder, 'echo "$A" "$(pwd)"; exit 3', tmp_path)
    assert (read_line(holder), holder.wait()) == (f"b {tmp_path}\n", 3)


def test_signal_is_forwarded(holder, tmp_path):
    start(holder, "exec sleep 3600", tmp_path)
    write_json(holder, signal.SIGTERM)
    assert holder.wait() == 128 + signal.SIGTERM


def test_program_is_killed_at_end_of_input(holder, tmp_path):
    start(holder, "exec sleep 3600", tmp_path)
    holder.stdin.close()
    assert holder.wait() == 128 + signal.SIGKILL
