# SPDX-License-Identifier: Apache-2.0
"""A session's label tells the processes of one script apart, and has no secrets."""

import os
import sys
from pathlib import Path
from types import ModuleType
from unittest import mock

import pytest

from dthreading._client.process.identity import LABEL_CHARACTERS_MAX, session_label

SOURCE = """
parser.add_argument("command", choices=["work", "lead"])
parser.add_argument("--role", "--dry-run", "--verbose", "--db")
parser.add_argument("-p", "--password", default="admin")
TOKEN = "s3cret"
def send_mail(): ...
"""


@pytest.fixture
def module(monkeypatch: pytest.MonkeyPatch, tmp_path: Path):
    """Pretends that a module is loaded from a file with that source."""

    def load(name: str, file: str, source: str) -> ModuleType:
        loaded = ModuleType(name)
        loaded.__file__ = str(tmp_path / file)
        Path(loaded.__file__).write_text(source)
        monkeypatch.setitem(sys.modules, name, loaded)
        return loaded

    return load


def program_of(*argv: object) -> str:
    with mock.patch.object(sys, "argv", list(argv)):
        program, _, place = session_label().rpartition(" ")
    assert place.endswith(f":{os.getpid()}")
    return program


@pytest.mark.parametrize(
    ("arguments", "shown"),
    [
        ("", ""),
        ("work", "work"),
        ("send-mail ann@example.org", "send-mail"),
        ("shop.toml lead", "lead"),
        ("--role=lead", "--role lead"),
        ("--role lead --dry-run --verbose", "--role lead --dry-run"),
        ("swordfish", ""),
        ("s3cret", ""),
        ("work admin", "work"),
        ("--password admin work", "work"),
        ("--password --verbose", ""),
        ("--password=admin -p admin -padmin", ""),
        ("--db postgres://ann:admin@db/shop --role swordfish --swordfish", ""),
        ("-- work", ""),
    ],
)
def test_only_plain_words_of_the_script_are_shown(module, arguments: str, shown: str) -> None:
    module("__main__", "shop.py", SOURCE)
    assert program_of("/srv/shop.py", *arguments.split()) == f"shop.py {shown}".rstrip()


@pytest.mark.parametrize(("file", "imported"), [("shop", "shop.cli"), ("__main__.py", ".cli")])
def test_command_of_a_package_shows_its_subcommand(module, file: str, imported: str) -> None:
    module("__main__", file, f"from {imported} import main").__package__ = "shop"
    module("shop.cli", "cli.py", SOURCE)
    assert program_of(file, "lead") == f"{file} lead"


def test_subcommand_that_is_a_module_is_shown(module) -> None:
    module("__main__", "manage.py", "")
    module("shop.management.commands.ship", "ship.py", "")
    assert program_of("manage.py", "ship") == "manage.py ship"


def test_label_needs_no_source_and_no_usual_arguments(module) -> None:
    Path(module("__main__", "shop.py", SOURCE).__file__).unlink()
    assert program_of("shop.py", "swordfish", Path("work")) == "shop.py"
    assert program_of() == "python"


def test_mock_of_open_is_not_called(module) -> None:
    module("__main__", "shop.py", SOURCE)
    with mock.patch("builtins.open") as opened:
        assert program_of("shop.py", "work") == "shop.py work"
    opened.assert_not_called()


def test_mock_of_the_arguments_is_tolerated() -> None:
    with mock.patch("sys.argv"):
        assert session_label().startswith("python ")


def test_long_label_keeps_its_pid() -> None:
    assert len(program_of("\udcff" * 300)) < LABEL_CHARACTERS_MAX
