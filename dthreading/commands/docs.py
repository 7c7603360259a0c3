# SPDX-License-Identifier: Apache-2.0
"""`dthreading docs`: lists the pages of the installed manual, or prints one."""

from __future__ import annotations

import argparse
from pathlib import Path
from typing import Any, Final

from dthreading.commands.failures import CommandFailed, CommandRefused
from dthreading.commands.printing import did_you_mean, print_json, print_table, say

__all__ = ["add_parser"]

INSTALLED: Final = "share/doc/dthreading"
"""Where the wheel puts the manual, below the prefix that it is installed to."""

FORMER_NAMES: Final = {
    "hosts": "ssh",
    "mistakes": "troubleshooting",
    "naming": "dns",
    "page": "live-page",
    "platforms": "install",
    "production": "systemd",
    "shell": "howto-cron",
    "swap": "primitives",
}
"""The names that these pages had in earlier releases, which still work."""


def add_parser(commands: Any) -> None:
    """Registers the subcommand."""
    about = "list the manual's pages, or print one"
    reading = commands.add_parser("docs", help=about, description=about)
    reading.add_argument("page", nargs="?", default="", metavar="PAGE", help="the page to print, as in `docs errors`")
    reading.add_argument("--json", action="store_true", help="print JSON instead of a table")
    reading.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    folder = _folder()
    if folder is None:
        raise CommandFailed("this installation came without its manual")
    pages = {path.stem: path for path in (folder / "README.md", *sorted((folder / "docs").glob("*.md")))}
    if arguments.page:
        name = arguments.page.removesuffix(".md")
        path = pages.get(FORMER_NAMES.get(name, name))
        if path is None:
            hint = did_you_mean(arguments.page, pages)
            raise CommandRefused(f"there is no page {arguments.page!r}, but {', '.join(pages)}{hint}")
        say(path.read_text(encoding="utf-8").rstrip())
    elif arguments.json:
        print_json({name: str(path) for name, path in pages.items()})
    else:
        print_table(("page", "file"), [(name, str(path)) for name, path in pages.items()])
    return 0


def _folder() -> Path | None:
    """The manual's folder: the clone that this code runs from, or else where it was installed."""
    above = Path(__file__).resolve().parents[2:]
    places = above[0], *(prefix / INSTALLED for prefix in above)
    return next((place for place in places if (place / "docs" / "reference.md").is_file()), None)
