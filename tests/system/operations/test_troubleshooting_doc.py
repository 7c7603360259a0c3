# SPDX-License-Identifier: Apache-2.0
"""Each operator mistake gets a clear error message. docs/troubleshooting.md quotes some of them."""

import contextlib
import hashlib
import re
import secrets
import shutil
import socket
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from dthreading.wire.auth.certificates import make_certificate
from dthreading.wire.auth.grants import key_of
from dthreading.wire.auth.keys import load_keys
from tests.addresses import reserved
from tests.cluster import ROOT, Cluster
from tests.command_runner import run

PAGE = (ROOT / "docs" / "troubleshooting.md").read_text(encoding="utf-8")
QUOTED = re.findall(r"^\| `([^|]+)` \|", PAGE.partition("| message |")[2], re.MULTILINE)
THREE = "127.0.0.1:7450,127.0.0.1:7451,127.0.0.1:7452"

NAMELESS = """
import socket, sys
from replicas import cli

def unknown(*_, **__):
    raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

socket.getaddrinfo = unknown
sys.exit(cli.main(sys.argv[1:]))
"""
"""The server on a machine that cannot resolve any name."""


class Desk:
    """An operator's folder and a running replica."""

    def __init__(self, cluster: Cluster, folder: Path) -> None:
        self.cluster = cluster
        self.node = cluster.nodes[0]
        self.folder = folder

    def file(self, text: str, mode: int = 0o600) -> str:
        """Create a file and return its path."""
        path = self.folder / secrets.token_hex(4)
        path.write_text(text)
        path.chmod(mode)
        return str(path)

    def serve(self, *options: str, program: tuple[str, ...] = ("-m", "replicas.cli")) -> str:
        """Return the message of a server that refuses to start."""
        home = {"HOME": str(self.folder)}
        defaults = ("--data-dir", str(self.folder / "data"), "--listen", "127.0.0.1:0")
        done = run([*program, *defaults, *options], home)
        assert done.returncode in {2, 4}, done.stderr
        (line,) = done.stderr.splitlines()
        return line

    def status(self, server: str = "", secret: str = "", code: int = 1) -> str:
        """Return the error of `dthreading status`."""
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
    """Connections are accepted but never answered, as with a firewall or a hung process."""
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
    "does not hold 32 bytes in hexadecimal": lambda desk: desk.serve("--secret-file", desk.file("ssh-rsa AAAA")),
    "can be read by others: run chmod 600 on it": lambda desk: desk.serve(
        "--secret-file", desk.file(secrets.token_hex(32), 0o644)
    ),
    "a replica that joins a group needs the group's own": lambda desk: desk.serve("--join", "127.0.0.1:1"),
    "another process listens there already": lambda desk: desk.serve("--listen", desk.node.address),
    "this machine has no such address": lambda desk: desk.serve("--listen", "192.0.2.1:7450"),
    "that name is not known here": lambda desk: desk.serve("--listen", "nobody:7450", program=("-c", NAMELESS)),
    "write host:port": lambda desk: desk.serve("--cluster", "127.0.0.1,127.0.0.2,127.0.0.3"),
    "a group is formed with 1, 3, 5 or 7": lambda desk: desk.serve("--cluster", THREE[:29]),
    "is not one of the members in --cluster": lambda desk: desk.serve("--listen", "127.0.0.1:7459", "--cluster", THREE),
    "write addresses that all of them can reach": lambda desk: desk.serve("--cluster", f"{THREE[:29]},192.0.2.1:7450"),
    "--advertise": lambda desk: desk.serve("--listen", "0.0.0.0:7450"),
    "it runs already": lambda desk: desk.serve("--data-dir", str(desk.node.data)),
    "is not a dthreading directory and is not empty": of_other_files,
    "cannot be used as a data directory": lambda desk: desk.serve("--data-dir", desk.file("")),
    "which is this replica's own address": lambda desk: desk.serve(
        "--listen", "127.0.0.1:7450", "--join", "127.0.0.1:7450"
    ),
    "python -O": lambda desk: desk.serve(program=("-O", "-m", "replicas.cli")),
    "could not prove that it knows": lambda desk: desk.status(secret=desk.file(secrets.token_hex(32))),
    "Nothing listens there": of_nobody,
    "a firewall drops what is sent there": of_silence,
    "--cluster is not the same everywhere": of_lists,
    "runs without its data directory": of_a_lost_directory,
    "has lost its disk": of_a_lost_disk,
    "is no member of the group": lambda desk: desk.status(f"{desk.node.address},127.0.0.1:1", code=0),
    "belongs to another group": of_two_groups,
    "has passed already (it is UTC)": of_a_past_date,
    "has ended": of_an_ended_grant,
}
"""Each mistake, keyed by the text that its error must contain."""


def test_doc_quotes_real_error_messages() -> None:
    assert QUOTED
    assert set(QUOTED) <= MADE.keys()


@pytest.mark.parametrize("words", MADE)
def test_operator_mistake_gets_message_without_traceback(desk: Desk, words: str) -> None:
    said = MADE[words](desk)
    assert words in said
    assert "Traceback" not in said
