# SPDX-License-Identifier: Apache-2.0
"""`dthreading page`: opens the page that a replica serves, with a key that has this command's own rights.

A printed address contains that key. A browser is started with a *ticket* instead, which the page exchanges for the key
once: other users of this host can read the browser's command line.
"""

import argparse
import os
import sys
from typing import Final
lazy import webbrowser

from dthreading._client.settings.config import Settings
from dthreading.commands.common import CommandRefused, Subcommands
from dthreading.commands.output import escaped, print_error, say
from dthreading.commands.queries import ask_one, configure_client, replicas_with_overview
from dthreading.wire.admin.status import PageAddress

ABOUT: Final = "open the live page in a browser"


def add_parser(commands: Subcommands, connection_options: argparse.ArgumentParser) -> None:
    """Registers the subcommand."""
    parser = commands.add_parser("page", parents=[connection_options], help=ABOUT, description=ABOUT)
    parser.add_argument("--print", action="store_true", help="only print its address, which is valid for a day")
    parser.add_argument(
        "--namespace",
        action="append",
        default=[],
        metavar="PATTERN",
        help='show only this namespace, where "*" matches any text; may be repeated',
    )
    parser.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    page = _find_page(configure_client(arguments), arguments.namespace)
    if page["fingerprint"]:
        print_error(
            "The browser will warn of the certificate, which the replica has made itself. Go on if its SHA-256"
            f" fingerprint is {escaped(page['fingerprint'])}"
        )
    if not arguments.print:
        if _open_in_browser(f"{page['url']}#ticket={page['ticket']}"):
            say(escaped(f"opened {page['url']}"))
            return 0
        print_error(
            "There is no browser here. Open this address in one; anyone who has it can view the page for a day:"
        )
    say(escaped(f"{page['url']}#key={page['key']}"))
    return 0


def _find_page(settings: Settings, namespaces: list[str]) -> PageAddress:
    """Returns the page's address and key, from the first replica that serves a page."""
    # Replicas that were started with --page are asked first. The embedded one begins to serve when it is asked.
    for replica in sorted(replicas_with_overview(settings), key=lambda replica: not replica["serves_page"]):
        answer: PageAddress | None = ask_one(settings, replica["asked"], "page", *namespaces)
        if not answer:
            continue
        if "refused" in answer:
            raise CommandRefused(answer["refused"])
        return answer
    raise CommandRefused(
        "no replica that answers serves a page: start one with --page HOST:PORT. `dthreading top` needs none"
    )


def _open_in_browser(url: str) -> bool:
    """Opens the address, and returns whether it could. It comes from a replica, so only HTTP and HTTPS are opened."""
    # Without a display `webbrowser` would start a text browser, which runs no script.
    has_screen = sys.platform != "linux" or any(map(os.environ.get, ("DISPLAY", "WAYLAND_DISPLAY", "BROWSER")))
    if not has_screen or not url.startswith(("http://", "https://")):
        return False
    return webbrowser.open(url)
