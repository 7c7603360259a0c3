# SPDX-License-Identifier: Apache-2.0
"""The output and the exit code of a command that raises `CommandFailed` or `CommandRefused`."""

from unittest import mock

import pytest

from dthreading.commands import docs
from dthreading.commands.common import CommandFailed, CommandRefused


@pytest.mark.parametrize(
    ("error", "code", "printed"),
    [
        (CommandFailed("no replica answered"), 1, "dthreading: no replica answered\n"),
        (CommandFailed(), 1, ""),
        (CommandRefused("held by café.py"), 2, "dthreading: held by café.py\n"),
        (CommandRefused("held by a\x1b[2J\nb"), 2, "dthreading: held by a\\x1b[2J\\nb\n"),
    ],
    ids=["failed", "failed without text", "refused", "refused with control characters"],
)
def test_error_is_printed_on_one_line_and_sets_exit_code(command, error, code, printed):
    with mock.patch.object(docs, "_run", side_effect=error):
        assert command("docs") == (code, "", printed)
