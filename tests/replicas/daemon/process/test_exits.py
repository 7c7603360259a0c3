# SPDX-License-Identifier: Apache-2.0
"""The server's exit codes are listed wherever operators and systemd need them."""

import re

from replicas.daemon.process.exits import EXIT_CODES_HELP, ExitCode
from replicas.installing.systemd_service import SystemdService


def test_help_lists_every_exit_code() -> None:
    assert [int(code) for code in re.findall(r"^ +(\d+) ", EXIT_CODES_HELP, re.MULTILINE)] == list(ExitCode)


def test_systemd_restarts_only_after_codes_that_may_be_transient() -> None:
    (listed,) = re.findall(r"^RestartPreventExitStatus=(.*)", SystemdService("server").unit(), re.MULTILINE)
    restarted = set(ExitCode) - {ExitCode.STOPPED} - {ExitCode(int(code)) for code in listed.split()}
    assert restarted == {ExitCode.FAILED, ExitCode.REFUSED}
