# SPDX-License-Identifier: Apache-2.0
"""`dthreading page`: opens the page that a replica serves, with a key that has this command's own rights."""

from __future__ import annotations

import argparse
import os
import sys
from typing import Any, Final

from dthreading._client.settings.config import Settings
from dthreading.commands.failures import CommandRefused
from dthreading.commands.printing import escaped, print_error, say
from dthreading.commands.queries import ask_one, replicas_with_overview, settings_of

__all__ = ["add_parser"]

ABOUT: Final = "open the live page in a browser"


def add_parser(commands: Any, connection_options: argparse.ArgumentParser) -> None:
    """Registers the subcommand."""
    opening = commands.add_parser("page", parents=[connection_options], help=ABOUT, description=ABOUT)
    opening.add_argument("--print", action="store_true", help="only print its address, which is valid for a day")
    only = 'show only this namespace, where "*" is any text; may be repeated'
    opening.add_argument("--namespace", action="append", default=[], metavar="PATTERN", help=only)
    opening.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    page = _find(settings_of(arguments), arguments.namespace)
    if page["fingerprint"]:
        print_error(
            "The browser will warn of the certificate, which the replica has made itself. Go on if its SHA-256"
            f" fingerprint is {escaped(page['fingerprint'])}"
        )
    if not arguments.print:
        if _open(f"{page['url']}#ticket={page['ticket']}"):
            say(escaped(f"opened {page['url']}"))
            return 0
        print_error("There is no browser here. Open this address in one; whoever has it can look, for a day:")
    say(escaped(f"{page['url']}#key={page['key']}"))
    return 0


def _find(settings: Settings, namespaces: list[str]) -> dict[str, Any]:
    """The address and key from the first replica that serves a page."""
    for replica in sorted(replicas_with_overview(settings), key=lambda replica: not replica["serves_page"]):
        answer: dict[str, Any] | None = ask_one(settings, replica["asked"], "page", *namespaces)
        if answer and "refused" in answer:
            raise CommandRefused(answer["refused"])
        if answer:
            return answer
    raise CommandRefused(
        "no replica that answers serves a page: start one with --page HOST:PORT. `dthreading top` needs none"
    )


def _open(url: str) -> bool:
    import webbrowser  # noqa: PLC0415 - slow to import

    # Without a display `webbrowser` would start a text browser, which runs no script.
    has_screen = sys.platform != "linux" or any(map(os.environ.get, ("DISPLAY", "WAYLAND_DISPLAY", "BROWSER")))
    return has_screen and url.startswith(("http://", "https://")) and webbrowser.open(url)
