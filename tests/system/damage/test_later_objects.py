# SPDX-License-Identifier: Apache-2.0
"""The table of faults for objects of users' classes that were made after the damaged entry of the log."""

import ast
import re
import sys
from collections.abc import Iterator

import pytest

from dthreading.wire.kinds.primitives import deletion_in
from dthreading.wire.messages import Attach, Call, Close
from replicas.machine.log_commands import Ran, codec
from replicas.paxos.values import EntryKind
from replicas.recovery.salvage import read_directory
from replicas.storage import batches
from replicas.storage.files import SECTOR
from tests.system.damage.host import SMALL_SEGMENTS, Host, new_host

SHOP = """
import os, time
from dthreading.objects import at, left, named, reads, replicated

@replicated
class Ledger:
    def __init__(self):
        self.rows = []

    def add(self, size=1):
        self.rows.append(os.urandom(size))

    @reads
    def count(self):
        return len(self.rows)

@replicated
class Timer(Ledger):
    def __init__(self, rows):
        self.rows, self.wanted = [], rows

    @at(lambda self: 0 if len(self.rows) < self.wanted else None)
    def _ring(self):
        self.add()

@replicated
class Visited(Ledger):
    @left
    def _leave(self, caller):
        self.add()

objects = {name: named(name, Ledger) for name in ("plain", "large", "shared", "again")}
objects |= {"one": named("one", Timer, 1), "two": named("two", Timer, 2), "visited": named("visited", Visited)}

def wait_for(name, count):
    while objects[name].count() < count:
        time.sleep(0.05)
"""

PROGRAMS = (
    "import dthreading; dthreading.Dict(name='unrelated')[1] = 'unrelated value'",
    "objects['shared'].add(); objects['again'].add(); objects['visited'].add()",
    """
import dthreading
wait_for("visited", 2)
dthreading.delete("again")
objects["large"].add(5_000_000)
wait_for("one", 1)
wait_for("two", 2)
for name in ("plain", "large", "shared", "again") * 3:
    objects[name].add()
""",
)

READ = "from shop import *; print({name: each.count() for name, each in objects.items()})"
ROWS = {"plain": 3, "large": 4, "shared": 4, "again": 3, "one": 1, "two": 2, "visited": 2}


@pytest.fixture(scope="module")
def host() -> Iterator[Host]:
    with new_host() as host:
        (host.home / "shop.py").write_text(SHOP)
        server = host.serve("--listen", host.address(1), "--data-dir", host.directory(1), program=SMALL_SEGMENTS)
        assert server.has_started()
        commands = [("-m", "dthreading", "objects", "add", f"shop:{name}") for name in ("Ledger", "Timer", "Visited")]
        for command in (*commands, *(("-c", f"from shop import *\n{program}") for program in PROGRAMS)):
            result = host.run(sys.executable, *command, servers=host.address(1))
            assert result.code == 0, result.output
        server.stop()
        host.save()
        yield host


def damage(host: Host, *descriptions: str) -> None:
    """Flips a byte in each of the described entries."""
    entries = read_directory(host.directory(1), include_unchosen=True).durable.entries
    commands = [codec.decode(each.value) for each in entries if each.kind == EntryKind.COMMAND]

    def attachments(name: str) -> list[Attach]:
        return [each for each in commands if isinstance(each, Attach) and each.handle and each.name == name]

    def is_change_of(command: object, attach: Attach) -> bool:
        calls = map(codec.decode, command.calls) if isinstance(command, Ran) else ()
        return any(isinstance(call, Call) and (call.session, call.handle) == attach[:2] for call in calls)

    described = {
        "creation of a dict": attachments("unrelated")[0],
        "write to a dict": next(each for each in commands if isinstance(each, Call) and "unrelated value" in str(each)),
        "first attachment": attachments("shared")[0],
        "second attachment": attachments("shared")[1],
        "end of a session": Close(attachments("visited")[0].session),
        "deletion": next(each for each in commands if isinstance(each, Call) and deletion_in(each)),
        "change": next(each for each in commands if is_change_of(each, attachments("plain")[0])),
    }
    for description in descriptions:
        flip(host, codec.encode(described[description]))


def flip(host: Host, value: bytes) -> None:
    """Flips the first byte of a value in the log, where each sector begins with a stamp."""
    payload_bytes = SECTOR - batches.STAMP_BYTES
    for path in sorted(host.directory(1).glob("log-*")):
        data = bytearray(path.read_bytes())
        starts = range(batches.STAMP_BYTES, len(data), SECTOR)
        if (index := b"".join(data[at : at + payload_bytes] for at in starts).find(value)) >= 0:
            sector, offset = divmod(index, payload_bytes)
            data[starts[sector] + offset] ^= 0x20
            path.write_bytes(data)
            return
    raise AssertionError(value)


@pytest.mark.parametrize(
    ("entries", "lost"),
    [
        (["creation of a dict"], []),
        (["write to a dict"], []),
        (["first attachment"], []),
        (["second attachment"], []),
        (["end of a session"], []),
        (["deletion"], []),
        (["change"], ["plain"]),
        (["creation of a dict", "change"], ["plain"]),
    ],
    ids=str,
)
def test_recovery_loses_only_the_objects_that_it_names(host: Host, entries: list[str], lost: list[str]) -> None:
    with host.cell():
        damage(host, *entries)
        recover = (sys.executable, "-m", "dthreading", "recover-unsafe", host.directory(1), host.directory(2))
        report = host.run(*recover, "--listen", host.address(1), "--yes").output
        assert "lost: whatever was done in slot" in report
        assert re.findall(r"'(\w+)'", "".join(re.findall("all later changes of.*", report))) == lost
        machine = read_directory(host.directory(2), include_unchosen=True).machine
        assert all(machine.registry.find("damage", name) for name in ("one", "two")), "a timer would make them anew"
        assert host.serve("--listen", host.address(1), "--data-dir", host.directory(2)).has_started()
        rows = ast.literal_eval(host.run(sys.executable, "-c", READ, servers=host.address(1)).output)
        assert [name for name in ROWS if rows[name] != ROWS[name]] == lost
