# SPDX-License-Identifier: Apache-2.0
"""How advised commands are spelled, and completed in a finished text."""

import os
import random
import shutil
import subprocess
import sys

import pytest

from dthreading._system.advice import assignment, command_line, is_control, quoted, shell_line, with_options

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="the expected lines are quoted for a POSIX shell")

SERVERS = [("--servers", "a:1,b:1")]


@pytest.mark.parametrize(
    ("name", "namespace", "line"),
    [
        ("jobs", "", "dthreading delete jobs --namespace ''"),
        ("my $jobs", "a b", "dthreading delete 'my $jobs' --namespace 'a b'"),
        ("-jobs", "-a", "dthreading delete --namespace=-a -- -jobs"),
    ],
)
def test_command_line_quotes_values_and_keeps_dashes_from_being_options(name, namespace, line):
    assert command_line("delete", name, options=[("--namespace", namespace)]) == line


SHELLS = ["dash", "bash --norc", "zsh -f", "fish --no-config"]

NAMES = [
    "", "a b", "it's", r"\\nas\share", "C:\\jobs\\", r"\'$(touch marker)'\'", "`touch marker`", "(touch marker)", "=ls",
    "a:=ls", "%self", "~", "*", "{a,b}", "#a", "!!", "a\u00a0b", "a\tb", "a\x1b[31m\nb", "-\x011%s\\n", "\u202eé",
    "\udcff",
]  # fmt: skip


def random_names(count):
    choose = random.Random(1).choices
    return ["".join(choose("\\\\''\"$`()=%:~*!; a1\n\t\u00a0é", k=5)) + "a" * (number % 2) for number in range(count)]


def output_of(shell, script, folder):
    if shutil.which(shell.split()[0]) is None:
        pytest.skip(f"{shell} is not installed")
    environment = {"PATH": os.environ["PATH"], "HOME": str(folder), "LC_ALL": "C.UTF-8"}
    done = subprocess.run([*shell.split(), "-c", script], cwd=folder, env=environment, capture_output=True, check=True)
    return done.stdout.decode(errors="surrogateescape")


@pytest.mark.parametrize("shell", SHELLS)
def test_quoted_name_reaches_a_program_unchanged(shell, tmp_path):
    names = [name for name in NAMES + random_names(300) if not name.endswith("\n")]
    line = shell_line("printf", r"%s\000", *names)
    assert not any(map(is_control, line))
    assert output_of(shell, line, tmp_path).split("\0")[:-1] == names
    assert not (tmp_path / "marker").exists()


@pytest.mark.parametrize("shell", SHELLS)
def test_assigned_name_reaches_a_program_unchanged(shell, tmp_path):
    script = "; ".join(f"{assignment('NAME', name)} printenv NAME" for name in NAMES)
    assert output_of(shell, script, tmp_path) == "".join(f"{name}\n" for name in NAMES)


@pytest.mark.parametrize("name", ["jobs\n", "jobs\0", "jobs\ud800"])
def test_value_that_no_shell_can_pass_leaves_only_the_subcommand(name):
    assert command_line("delete", name, options=SERVERS) == "dthreading delete"
    assert command_line("delete", "jobs", options=[("--namespace", name)]) == "dthreading delete"
    assert quoted(name).isprintable()


def test_control_character_leaves_only_the_subcommand_on_windows(monkeypatch):
    monkeypatch.setattr(sys, "platform", "win32")
    assert command_line("why", "a\tb") == "dthreading why"
    assert command_line("why", "a\u00a0b") == 'dthreading why "a\u00a0b"'


def test_options_are_added_to_a_command_with_any_name():
    for name in NAMES + [f"{name}a" for name in random_names(300)]:
        completed = with_options(f"see {name!r}: `{command_line('show', name)}`", SERVERS)
        assert completed == f"see {name!r}: `{command_line('show', name, options=SERVERS)}`"


def test_word_is_quoted_for_cmd_on_windows(monkeypatch):
    monkeypatch.setattr(sys, "platform", "win32")
    assert (quoted("jobs"), quoted(r"C:\My Projects")) == ("jobs", r'"C:\My Projects"')


@pytest.mark.parametrize(
    ("command", "completed"),
    [
        ("members remove 3", "members remove 3 --servers a:1,b:1"),
        ("members replace", "members replace --servers a:1,b:1"),
        ("members remove 3 --servers c:1", "members remove 3 --servers c:1"),
        ("members replace 3 [::1]:7450", "members replace 3 '[::1]:7450' --servers a:1,b:1"),
        ("members add unix:/my run/socket", "members add 'unix:/my run/socket' --servers a:1,b:1"),
        ("members add unix:/socket --servers c:1", "members add unix:/socket --servers c:1"),
        ("show 'a `b` --servers c'", "show 'a `b` --servers c' --servers a:1,b:1"),
        ("show --namespace n -- --servers", "show --namespace n --servers a:1,b:1 -- --servers"),
        ("recover-unsafe", "recover-unsafe"),
    ],
)
def test_command_in_a_text_gets_the_options_that_it_lacks(command, completed):
    text = "the group's advice: `dthreading {}`, and that's all"
    assert with_options(text.format(command), SERVERS) == text.format(completed)


def test_only_a_command_that_changes_something_gets_the_options_for_changes():
    completed = with_options("`dthreading locks`, `dthreading release --force`", [], for_changes=SERVERS)
    assert completed == "`dthreading locks`, `dthreading release --force --servers a:1,b:1`"


@pytest.mark.parametrize("name", ["nightly `dthreading backup`", "it's `dthreading members remove 3`"])
def test_users_name_that_contains_a_command_is_unchanged(name):
    assert with_options(f"there is no {name!r}", SERVERS) == f"there is no {name!r}"
