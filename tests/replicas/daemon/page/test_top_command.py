# SPDX-License-Identifier: Apache-2.0
"""`dthreading top`, with output to a pipe and to a terminal."""

import os
import pty
import re
import subprocess
import sys
import termios

from tests.cluster import ROOT, Cluster
from tests.replicas.daemon.page.scenarios import forty_wait, holding, typed
from tests.system.programs import PATIENCE_S, Programs, until


def test_top_prints_once_when_piped(group: Cluster, programs: Programs) -> None:
    line = forty_wait(group, programs)
    wanted = rf"40 wait for Lock 'stock' of shop.*which waits for Lock 'ledger' of shop, held by report.py.*{line}\n"
    until(lambda: re.search(wanted, typed(group.client_environment(), "top").stdout, re.DOTALL))
    narrowed = typed(group.client_environment(), "top", "ledg").stdout
    assert "ledger" in narrowed
    heading, *rest = narrowed.splitlines()
    assert heading not in rest
    assert "40 wait for Lock 'stock'" in narrowed  # a search hides no warning
    assert not re.search(r"Lock +stock", narrowed)
    assert "\x1b" not in narrowed


def test_top_in_terminal_updates_fits_and_restores_settings(group: Cluster) -> None:
    ours, its = pty.openpty()
    termios.tcsetwinsize(its, (24, 70))
    before, said = termios.tcgetattr(its), b""
    environment = group.client_environment(TERM="xterm", COLUMNS="", LINES="")
    command = [sys.executable, "-m", "dthreading.commands", "top"]

    def read_until(words: bytes) -> None:
        nonlocal said
        while words not in said:
            said += os.read(ours, 65536)

    with subprocess.Popen(command, env=environment, cwd=ROOT, stdin=its, stdout=its) as top:
        try:
            read_until(b"leader")
            with holding(group, "\x1b]0;title\x07", *(f"lock {number}" for number in range(40))):
                read_until(b"more lines")
                read_until(b"\\x1b]0;title")
            os.write(ours, b"q")
            read_until(b"\x1b[?1049l")
            assert top.wait(PATIENCE_S) == 0
            assert termios.tcgetattr(its) == before
        finally:
            top.kill()
            os.close(ours)
            os.close(its)
    for screen in said.decode().split("\x1b[H"):
        lines = re.sub(r"\x1b\[[\d;?]*[a-zA-Z]", "", screen).split("\r\n")
        assert len(lines) <= 24
        assert all(len(line) < 70 and line.isprintable() for line in lines)
