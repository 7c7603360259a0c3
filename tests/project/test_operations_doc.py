# SPDX-License-Identifier: Apache-2.0
"""The commands of the pages on running a group, run as written, with the test's own addresses and folders."""

import re
import shutil
import socket
from collections.abc import Iterator

import pytest

from tests.system.guides.reader import DOCS, Command, Reader, steps_in
from tests.system.programs import temporary_home, until

NAMES = ("operations.md", "backups.md", "disks.md", "members.md")
PAGES = "".join((DOCS / name).read_text(encoding="utf-8") for name in NAMES)


def typed(heading: str) -> list[Command]:
    """Return the commands of a section, each with the output that the page shows for it."""
    _, found, rest = PAGES.partition(f"# {heading}\n")
    assert found, f"no page has the heading {heading!r}"
    section = re.split(r"^##+ ", rest, maxsplit=1, flags=re.MULTILINE)[0]
    return [step for step in steps_in(section) if isinstance(step, Command)]


def start(reader: Reader, line: str) -> int:
    """Start a replica in the background, wait until it listens as an operator would, and return its process id."""
    pid = int(reader.run(f"{line.removesuffix('&')} >>log 2>&1 & echo $!"))
    until(lambda: listens(reader.replaced(line.partition("--listen ")[2].split()[0])))
    return pid


def run(reader: Reader, line: str) -> str:
    """Run a command and return its standard output, which is empty for a background command."""
    if line.endswith("&"):
        start(reader, line)
        return ""
    return reader.run(line)


def listens(address: str) -> bool:
    """Return whether anything listens at that address."""
    host, _, port = address.rpartition(":")
    with socket.socket() as client:
        return client.connect_ex((host, int(port))) == 0


def kill(reader: Reader, *pids: int) -> None:
    for pid in pids:
        reader.run_verbatim(f"kill -KILL {pid}; wait {pid}", check=False)


def until_members(reader: Reader, *ids: str) -> None:
    """Wait until exactly these members exist and all are up."""

    def are_these() -> bool:
        _, *rows = (row.split() for row in reader.run("dthreading members list").splitlines())
        return [row[0] for row in rows] == [*ids] and all(row[3:] == ["up"] for row in rows)

    until(are_these)


@pytest.fixture
def reader() -> Iterator[Reader]:
    """A reader with free ports, whose folder `data` stands for /var/lib/dthreading."""
    with temporary_home() as home, Reader("operations.md", home) as reader:
        reader.replacements["/var/lib/dthreading"] = str(reader.folder / "data")
        for port in set(re.findall(r"127\.0\.0\.1:(\d+)", PAGES)):
            reader.replace_port(int(port))
        yield reader


@pytest.fixture
def three(reader: Reader) -> list[int]:
    """Start the page's group of three, and return the replicas' process ids."""
    pids = []
    for line, _ in typed("Trying it on one host"):
        if line.endswith("&"):
            pids.append(start(reader, line))
        else:
            reader.run(line)
    reader.run("dthreading members transfer-leader 3")
    return pids


def test_documented_membership_commands_work(reader: Reader) -> None:
    """Running the page's commands in order gives the members that it shows."""
    for line, shown in typed("Adding, replacing and removing"):
        said = run(reader, line)
        if shown:
            assert said.split() == reader.replaced(shown).split()


def test_documented_recovery_from_lost_disk_and_lost_majority(reader: Reader, three: list[int]) -> None:
    """The replica with a lost disk is replaced. Then only the first one is left, and it becomes a group by itself."""
    (examine,) = typed("A lost or damaged disk")
    (replace,) = typed("If a majority still runs")
    recover, restart = typed("If a majority is lost")
    first, second, third = three
    kill(reader, second)
    shutil.rmtree(reader.folder / "data" / "2")
    fourth = start(reader, replace.line)
    until_members(reader, "1", "3", "4")
    kill(reader, first, third, fourth)
    assert "no damage was found" in reader.run(examine.line)
    advised = "dthreading-server --listen 127.0.0.1:7450 --data-dir /var/lib/dthreading/recovered"
    assert f"Start it:\n  {reader.replaced(advised)}\n" in reader.run(f"echo lose | {recover.line}") + "\n"
    start(reader, restart.line)
    reader.run("export DTHREADING_SERVERS=127.0.0.1:7450")
    until_members(reader, "5")


def test_documented_recovery_of_damaged_single_replica(reader: Reader) -> None:
    (examine,) = typed("A lost or damaged disk")
    recover, restart = typed("If a majority is lost")
    reader.run("export DTHREADING_SERVERS=127.0.0.1:7450")
    pid = start(reader, "dthreading-server --listen 127.0.0.1:7450 --data-dir data/1")
    until_members(reader, "1")
    kill(reader, pid)
    (reader.folder / "data" / "1" / "identity").write_bytes(b"")
    assert "A lost or damaged disk" in reader.run(f"! {examine.line} 2>&1")
    assert "kept: " in reader.run(f"echo lose | {recover.line}")
    start(reader, restart.line)
    until_members(reader, "2")


def test_documented_replacement_of_corrupt_replica(reader: Reader, three: list[int]) -> None:
    """A corrupt replica would have exited by itself; here it is killed."""
    kill(reader, three[1])
    for line, _ in typed("When a replica diverges"):
        said = run(reader, line)
    assert said == reader.replaced("127.0.0.1:7455 is a member: replica 4")


def test_documented_backup_and_restore(reader: Reader, three: list[int]) -> None:
    backup, restore, *starts = (line for line, _ in typed("Backup and restore"))
    assert "group.backup has the group " in reader.run(backup)
    kill(reader, *three)
    assert "holds a new group of one" in reader.run(restore)
    for line in starts:
        run(reader, line)
    until_members(reader, "4", "5", "6")


@pytest.mark.usefixtures("three")
def test_documented_inspection_commands_work(reader: Reader) -> None:
    status, locks = (line for line, _ in typed("Inspecting a group"))
    # A replica may not know the leader yet, which `dthreading status` reports as a problem.
    until(lambda: reader.run("dthreading status >/dev/null; echo $?") == "0")
    assert reader.run(status).split().count("leader") == 1
    assert reader.run(locks) == "no objects: all are in their initial state, and nobody uses one"
