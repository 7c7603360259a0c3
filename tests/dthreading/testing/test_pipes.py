# SPDX-License-Identifier: Apache-2.0
"""Lines of JSON to and from a helper process."""

import json
import subprocess

from dthreading.testing.pipes import TEXT_PIPES, close_pipes, read_line, write_json


def test_value_is_flushed_as_one_line():
    with subprocess.Popen(["cat"], **TEXT_PIPES) as process:
        write_json(process, {"text": "two\nlines"})
        assert json.loads(read_line(process)) == {"text": "two\nlines"}


def test_pipes_of_exited_process_are_closed_despite_unsent_input():
    with subprocess.Popen(["true"], **TEXT_PIPES) as process:
        process.wait()
        assert read_line(process) == ""
        process.stdin.write("unsent")
        close_pipes(process)
        assert process.stdin.closed
        assert process.stdout.closed
