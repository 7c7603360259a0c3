# SPDX-License-Identifier: Apache-2.0
"""The crontab lines of docs/howto-cron.md work when they are run as cron runs them: by sh, with few variables."""

import shlex
import sys

import pytest

from tests.system.guides.reader import Reader, blocks
from tests.system.programs import until

PAGE = "howto-cron.md"
pytestmark = pytest.mark.deep

SCRIPT = """#!/bin/sh
echo started >>"$0.log"
while [ ! -e "$0.stop" ]; do sleep 0.05; done
"""


def job(containing: str) -> str:
    """The shell command that runs a line of the page's crontab in cron's environment."""
    (line,) = (text for text in blocks(PAGE, "text") if containing in text)
    command = line.strip().split(maxsplit=5)[5]
    assert "%" not in command, "cron would take it for a newline"
    return f"env -i HOME=$HOME PATH=/usr/bin:/bin /bin/sh -c {shlex.quote(f'exec {command}')}"


@pytest.fixture
def host(reader: Reader) -> Reader:
    """A reader who has followed the page, with one replica and scripts that run until they are told to stop."""
    address = reader.replace_port(7450)
    reader.replacements = {
        "one:7450,two:7450,three:7450": address,
        "/opt/shop/venv": sys.prefix,
        "/opt/shop": str(reader.folder),
    }
    reader.run(f"dthreading-server --listen {address} --secret-file ~/shop.secret --data-dir data >server.log 2>&1 &")
    reader.wait_for("server.log", "ready")
    reader.follow()
    for name in ("import.sh", "backup.sh", "poller.sh"):
        (reader.folder / name).write_text(SCRIPT, encoding="utf-8")
        (reader.folder / name).chmod(0o755)
    return reader


def test_import_is_skipped_while_earlier_run_continues(host: Reader) -> None:
    host.run(f"{job('import.sh')} &")
    host.wait_for("import.sh.log", "started")
    assert host.run(f"{job('import.sh')}; echo $?") == "75"
    host.run(f"touch import.sh.stop; wait $!; {job('import.sh')}")
    assert host.read("import.sh.log").count("started") == 2


def test_third_backup_waits_for_its_turn(host: Reader) -> None:
    for _ in range(3):
        host.run(f"{job('backup.sh')} &")
    host.wait_for("backup.sh.log", "started", count=2)
    until(lambda: "\n1. " in host.run("dthreading why backups"))
    assert host.read("backup.sh.log").count("started") == 2
    host.run("touch backup.sh.stop")
    host.wait_for("backup.sh.log", "started", count=3)


def test_invoices_are_sent_by_first_run_only(host: Reader) -> None:
    program = host.folder / "invoices.py"  # with a fixed date, since the test may run at midnight
    program.write_text(host.read("invoices.py").replace("date.today()", "date(2030, 1, 1)"), encoding="utf-8")
    assert [host.run(job("invoices.py")) for _ in range(2)] == ["sending the invoices", ""]
    assert not host.errors()


def test_poller_is_replaced_after_it_is_killed(host: Reader) -> None:
    host.run(f"{job('poller.sh')} &")
    host.wait_for("poller.sh.log", "started")
    assert host.run(f"{job('poller.sh')}; echo $?") == "75"
    host.run("kill -9 $!; touch poller.sh.stop")
    until(lambda: host.run(f"{job('poller.sh')}; echo $?") == "0")
    assert host.read("poller.sh.log").count("started") == 2
