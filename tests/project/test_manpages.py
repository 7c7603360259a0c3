# SPDX-License-Identifier: Apache-2.0
"""Man pages, the reference of the command and shell completions are generated from the programs' own options.

`python -m tests.project.test_documents` regenerates the pages.
"""

import argparse
import re
import shutil
import subprocess
import sys
from collections.abc import Container, Iterable, Iterator
from pathlib import Path

import pytest

from dthreading.commands.cli import make_parser
from replicas.daemon.settings import option_table

ROOT = Path(__file__).resolve().parents[2]
FOLDER = ROOT / "docs" / "man"
REFERENCE = ROOT / "docs" / "commands.md"
PROGRAMS = {
    "dthreading": (make_parser, "inspect and manage a group of dthreading replicas"),
    "dthreading-server": (option_table.parser, "one replica of a dthreading group"),
}


def plain(text: str) -> str:
    """Escape text for roff."""
    text = text.replace("\\", r"\e").replace("-", r"\-").replace("`", r"\(ga")
    return re.sub(r"^([.'])", r"\\&\1", text, flags=re.MULTILINE)


def command_of(action: argparse.Action) -> dict[str, argparse.ArgumentParser]:
    return action.choices if isinstance(action.choices, dict) else {}


def arguments(parser: argparse.ArgumentParser, without: frozenset[str] = frozenset()) -> Iterator[str]:
    """Yield a paragraph for each argument."""
    for action in parser._actions:
        if action.help == argparse.SUPPRESS or action.dest in without or command_of(action):
            continue
        takes = "|".join(action.choices) if action.choices else action.metavar
        names = ", ".join(rf"\fB{plain(name)}\fR" for name in action.option_strings)
        value = rf"\fI{plain(str(takes))}\fR" if takes and action.nargs != 0 else ""
        yield f".TP\n{' '.join(filter(None, (names, value)))}\n{plain(action.help or '')}"


def commands(parser: argparse.ArgumentParser, common: frozenset[str], above: str = "") -> Iterator[str]:
    """Yield each command with its subcommands and its own arguments."""
    for action in parser._actions:
        helps = {choice.dest: choice.help for choice in getattr(action, "_choices_actions", ())}
        for name, command in command_of(action).items():
            yield f'.SS "{plain(above + name)}"\n{plain(helps.get(name) or command.description or "")}'
            yield from arguments(command, common)
            yield from commands(command, common, f"{above}{name} ")


def page(program: str) -> str:
    make, about = PROGRAMS[program]
    parser = make()
    inner = next((found for action in parser._actions if (found := command_of(action))), {})
    common = inner["status"] if inner else None
    codes, _, rest = (parser.epilog or "").partition("\n\n")
    parts = [
        '.\\" SPDX-License-Identifier: Apache-2.0',
        f'.TH {program.upper()} 1 "" dthreading "User Commands"',
        f".SH NAME\n{plain(program)} \\- {plain(about)}",
        f".SH SYNOPSIS\n\\fB{plain(program)}\\fR {'[OPTIONS] COMMAND ...' if inner else '[OPTIONS]'}",
        f".SH DESCRIPTION\n{plain(parser.description or '')}",
        ".SH OPTIONS",
        *arguments(parser),
    ]
    if common is not None:
        shared = frozenset(action.dest for action in common._actions)
        parts += [".SH OPTIONS OF COMMANDS THAT ASK A GROUP", *arguments(common, frozenset({"help"}))]
        parts += [".SH COMMANDS", *commands(parser, shared)]
    parts += [
        f".SH EXIT STATUS\n.nf\n{plain(codes.partition(chr(10))[2])}\n.fi",
        f".SH SEE ALSO\n{plain(rest.strip())}",
    ]
    return "\n".join(parts) + "\n"


def spelling(action: argparse.Action) -> str:
    """Return an argument as it is typed, as in `--wait SECONDS` or `[NAME]`."""
    takes = "|".join(action.choices) if action.choices else str(action.metavar)
    if action.option_strings:
        return action.option_strings[0] + ("" if action.nargs == 0 else f" {takes}")
    return {"?": f"[{takes}]", "+": f"{takes}...", "*": f"[{takes}...]", "...": f"{takes}..."}.get(action.nargs, takes)


def listed(actions: Iterable[argparse.Action], indent: str = "") -> str:
    return "".join(f"{indent}- `{spelling(action).strip('[]')}`: {action.help}\n" for action in actions if action.help)


def own_arguments(parser: argparse.ArgumentParser, without: Container[argparse.Action] = ()) -> list[argparse.Action]:
    """Return the arguments of a command, except for its subcommands and `without`."""
    shown = [action for action in parser._actions if action.dest != "help" and action.help != argparse.SUPPRESS]
    return [action for action in shown if not command_of(action) and action not in without]


def subcommands(parser: argparse.ArgumentParser) -> Iterator[tuple[str, str, argparse.ArgumentParser]]:
    """Yield the name, the description and the parser of each subcommand."""
    for action in parser._actions:
        for choice in getattr(action, "_choices_actions", ()):
            yield choice.dest, choice.help, command_of(action)[choice.dest]


def synopsis(name: str, parser: argparse.ArgumentParser) -> str:
    if parser.usage:
        return name + parser.usage.removeprefix("%(prog)s")
    return " ".join([name, *(spelling(action) for action in own_arguments(parser) if not action.option_strings)])


def reference() -> str:
    """Return the manual's page on the `dthreading` command."""
    parser = make_parser()
    inner = {name: command for name, _, command in subcommands(parser)}
    common = own_arguments(inner["status"])
    of_objects = own_arguments(inner["purge"], common)
    explained = {action.help for action in of_objects}
    parts = [
        "# The `dthreading` command\n",
        "This page is generated from `dthreading --help`. Most commands that contact a group take these options:\n",
        listed(common),
        "The commands that act on one object, such as `dthreading purge`, also take these arguments:\n",
        listed(of_objects),
        "Every command except [`dthreading lock`](howto-cron.md#how-the-command-runs) exits with one of these codes:\n",
        "".join(f"- {code}: {text}\n" for code, text in re.findall(r"^  (\d)  (.*)", parser.epilog, re.MULTILINE)),
    ]
    for name, about, command in subcommands(parser):
        items = listed(one for one in own_arguments(command, common) if one.help not in explained)
        for verb, does, leaf in subcommands(command):
            items += f"- `{synopsis(verb, leaf)}`: {does}\n" + listed(own_arguments(leaf, common), "  ")
        parts += [f"## {name}\n", f"`dthreading {synopsis(name, command)}`: {about}.\n", items]
    return "\n".join(filter(None, parts))


def rewrite() -> None:
    REFERENCE.write_text(reference(), encoding="utf-8")
    for program in PROGRAMS:
        (FOLDER / f"{program}.1").write_text(page(program), encoding="utf-8")


@pytest.mark.parametrize("program", PROGRAMS)
def test_man_page_matches_program_options(program: str) -> None:
    assert (FOLDER / f"{program}.1").read_text(encoding="utf-8") == page(program), (
        "see `python -m tests.project.test_documents`"
    )


def test_reference_matches_command_options() -> None:
    assert REFERENCE.read_text(encoding="utf-8") == reference(), "see `python -m tests.project.test_documents`"


def test_reference_names_the_value_of_every_option() -> None:
    """An option without a `metavar` would be shown as `--id None`."""
    assert not re.findall(r"`\S+ None`", reference())


def test_reference_has_every_command() -> None:
    (names,) = filter(None, map(command_of, make_parser()._actions))
    assert re.findall(r"^## (.*)", reference(), re.MULTILINE) == list(names)


@pytest.mark.skipif(shutil.which("man") is None, reason="there is no `man` here")
@pytest.mark.parametrize("program", PROGRAMS)
def test_man_renders_page_without_warnings(program: str) -> None:
    words = ["man", "--warnings", "--local-file", str(FOLDER / f"{program}.1")]
    shown = subprocess.run(
        words, capture_output=True, text=True, check=True, env={"LC_ALL": "C.UTF-8", "PATH": "/usr/bin:/bin"}
    )
    assert not shown.stderr
    text = re.sub(r"\s+", " ", re.sub(".\b", "", shown.stdout))
    assert "--secret-file FILE" in text


COMPLETE = """
source {script}
COMP_WORDS=({words}) COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1)) COMP_TYPE=9 COMP_LINE="{words}" COMP_POINT=99
$(complete -p {program} | sed 's/.*-F \\([^ ]*\\).*/\\1/') {program} "${{COMP_WORDS[-1]}}"
printf '%s\\n' "${{COMPREPLY[@]}}"
"""


@pytest.mark.skipif(shutil.which("bash") is None, reason="there is no bash here")
@pytest.mark.parametrize(
    ("program", "words", "offered"),
    [
        ("dthreading-server", "dthreading-server --metr", {"--metrics", "--metrics-names"}),
        ("dthreading", "dthreading memb", {"members"}),
        ("dthreading", "dthreading members transf", {"transfer-leader"}),
    ],
)
def test_bash_completion_completes_commands(program: str, words: str, offered: set[str], tmp_path: Path) -> None:
    module = {"dthreading": "dthreading.commands", "dthreading-server": "replicas.cli"}[program]
    made = subprocess.run(
        [sys.executable, "-m", module, "--completion", "bash"], capture_output=True, text=True, check=True, cwd=ROOT
    )
    (tmp_path / "script").write_text(made.stdout)
    text = COMPLETE.format(script=tmp_path / "script", words=words, program=program)
    shown = subprocess.run(["bash", "-c", text], capture_output=True, text=True, check=True)
    assert set(shown.stdout.split()) == offered, shown.stderr
