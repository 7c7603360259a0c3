# SPDX-License-Identifier: Apache-2.0
"""How advised commands are spelled, and completed in a finished text."""

import sys

import pytest

from dthreading._system.advice import command_line, quoted, with_options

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
