# SPDX-License-Identifier: Apache-2.0
"""Every mistake of docs/mistakes.md is made, and answered by the words that stand there."""

from __future__ import annotations

import contextlib
import hashlib
import re
import secrets
import shutil
import socket
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from dthreading.wire.certificates import make_certificate
from dthreading.wire.grants import key_of
from dthreading.wire.keys import load_keys
from tests.addresses import reserved
from tests.commands.typed import run
from tests.server.cluster import ROOT, Cluster

PAGE = (ROOT / "docs" / "mistakes.md").read_text(encoding="utf-8")
ROWS = dict(re.findall(r"^\| ([^|]+) \| `([^|]+)` \|", PAGE, re.MULTILINE))
THREE = "127.0.0.1:7450,127.0.0.1:7451,127.0.0.1:7452"

NAMELESS = """
import socket, sys
from replicas import cli

def unknown(*_, **__):
    raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

socket.getaddrinfo = unknown
sys.exit(cli.main(sys.argv[1:]))
"""
"""The server on a machine that knows no names."""


class Desk:
    """Where an operator sits: a folder, and a replica that runs."""

    def __init__(self, cluster: Cluster, folder: Path) -> None:
        self.cluster = cluster
        self.node = cluster.nodes[0]
        self.folder = folder

    def file(self, text: str, mode: int = 0o600) -> str:
        """A new one."""
        path = self.folder / secrets.token_hex(4)
        path.write_text(text)
        path.chmod(mode)
        return str(path)

    def serve(self, *options: str, program: tuple[str, ...] = ("-m", "replicas.cli")) -> str:
        """What a server says that does not start."""
        home = {"HOME": str(self.folder)}
        defaults = ("--data-dir", str(self.folder / "data"), "--listen", "127.0.0.1:0")
        done = run([*program, *defaults, *options], home)
        assert done.returncode in {2, 4}, done.stderr
        (line,) = done.stderr.splitlines()
        return line

    def status(self, server: str = "", secret: str = "", code: int = 1) -> str:
        """What `dthreading status` complains of."""
        settings = {"DTHREADING_SERVERS": server or self.node.address}
        settings["DTHREADING_SECRET_FILE"] = secret or str(self.cluster.secret_file)
        done = run(["-m", "dthreading.commands", "status"], settings)
        assert done.returncode == code, done.stderr
        return done.stderr


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1) as cluster:
        yield cluster


@pytest.fixture
def desk(cluster: Cluster, tmp_path: Path) -> Desk:
    return Desk(cluster, tmp_path)


def of_silence(desk: Desk) -> str:
    """Connections are taken, and nothing comes back: all that can be seen of a firewall or a process that hangs."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        return desk.status(f"127.0.0.1:{server.getsockname()[1]}")


def of_nobody(desk: Desk) -> str:
    with reserved() as address:
        return desk.status(address)


def of_lists(_: Desk) -> str:
    three = Cluster(3)
    with contextlib.closing(three):
        one, two, _ = three.nodes
        one.start()
        three.terms.formed_with = ",".join(reversed(three.servers.split(",")))
        two.start()
        return Desk(three, three.directory).status(f"{one.address},{two.address}")


def of_a_lost_directory(_: Desk) -> str:
    with Cluster(1) as alone:
        shutil.rmtree(alone.nodes[0].data)
        return Desk(alone, alone.directory).status()


def of_a_lost_disk(_: Desk) -> str:
    with Cluster(3) as three:
        first, node = three.nodes[:2]
        node.kill()
        shutil.rmtree(node.data)
        node.joins = first.address
        node.listen()
        return Desk(three, three.directory).status()


def of_two_groups(desk: Desk) -> str:
    other = Cluster(1, memory=True)
    other.terms.secret_file = desk.cluster.secret_file
    with other:
        return desk.status(f"{desk.node.address},{other.nodes[0].address}")


def of_an_ended_grant(desk: Desk) -> str:
    key = load_keys(desk.cluster.secret_file).first
    shown = hashlib.sha256(make_certificate(key.secret, key.group)[0]).hexdigest()
    text = f"group={key.group} id=a role=operator until=2020-01-01 certificate={shown}"
    return desk.status(secret=desk.file(f"{text} {key_of(text, key.secret).hex()}"))


def of_a_past_date(desk: Desk) -> str:
    words = ["grant", "--until", "2020-01-01", "--secret-file", str(desk.cluster.secret_file)]
    return run(["-m", "dthreading.commands", *words], {}).stderr


def of_other_files(desk: Desk) -> str:
    (desk.folder / "data").mkdir()
    (desk.folder / "data" / "thesis.tex").write_text("precious")
    return desk.serve()


MADE: dict[str, Callable[[Desk], str]] = {
    "another file than the secret": lambda desk: desk.serve("--secret-file", desk.file("ssh-rsa AAAA")),
    "a secret file that everybody may read": lambda desk: desk.serve(
        "--secret-file", desk.file(secrets.token_hex(32), 0o644)
    ),
    "no secret where a newcomer starts": lambda desk: desk.serve("--join", "127.0.0.1:1"),
    "a port in use": lambda desk: desk.serve("--listen", desk.node.address),
    "an address of another machine": lambda desk: desk.serve("--listen", "192.0.2.1:7450"),
    "a name that does not resolve": lambda desk: desk.serve("--listen", "nobody:7450", program=("-c", NAMELESS)),
    "a port left out": lambda desk: desk.serve("--cluster", "127.0.0.1,127.0.0.2,127.0.0.3"),
    "a group of two": lambda desk: desk.serve("--cluster", THREE[:29]),
    "a list without this replica": lambda desk: desk.serve("--listen", "127.0.0.1:7459", "--cluster", THREE),
    "loopback in a list for several machines": lambda desk: desk.serve("--cluster", f"{THREE[:29]},192.0.2.1:7450"),
    "every interface, and no word on which others use": lambda desk: desk.serve("--listen", "0.0.0.0:7450"),
    "a replica started twice": lambda desk: desk.serve("--data-dir", str(desk.node.data)),
    "a folder with other files in it": of_other_files,
    "a file in the place of the folder": lambda desk: desk.serve("--data-dir", desk.file("")),
    "a newcomer sent to itself": lambda desk: desk.serve("--listen", "127.0.0.1:7450", "--join", "127.0.0.1:7450"),
    "an interpreter without assertions": lambda desk: desk.serve(program=("-O", "-m", "replicas.cli")),
    "one host with another secret": lambda desk: desk.status(secret=desk.file(secrets.token_hex(32))),
    "a replica that was not started": of_nobody,
    "a firewall": of_silence,
    "lists in another order": of_lists,
    "the data directory removed": of_a_lost_directory,
    "a lost disk, under a replica with `--join`": of_a_lost_disk,
    "a server of another group in the list": of_two_groups,
    "an end date that has passed": of_a_past_date,
    "a clock that is off": of_an_ended_grant,
}


def test_each_row_has_its_mistake() -> None:
    assert ROWS.keys() == MADE.keys()


@pytest.mark.parametrize("mistake", MADE)
def test_the_answer_is_the_one_of_the_page(desk: Desk, mistake: str) -> None:
    said = MADE[mistake](desk)
    assert ROWS[mistake] in said
    assert "Traceback" not in said
