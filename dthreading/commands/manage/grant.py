# SPDX-License-Identifier: Apache-2.0
"""`dthreading grant`: prints a grant, which is a line for a secret file that allows less than the group's secret."""

import argparse
import hashlib
import secrets
import time
from typing import Final

from dthreading._client.discovery.credentials import read_key
from dthreading._system.files import make_output_private
from dthreading.commands.common import CommandRefused, Subcommands
from dthreading.commands.output import say
from dthreading.commands.queries import configure_client
from dthreading.errors import NotAuthenticated
from dthreading.wire.auth.certificates import CRYPTOGRAPHY_NEEDED, make_certificate
from dthreading.wire.auth.grants import GRANT_BYTES_MAX, Grant, key_of
from dthreading.wire.auth.rights import CLIENT, OPERATOR

ID_BYTES: Final = 4
"""The length of a random id. It is long enough to avoid collisions, and short enough to type for a revocation."""


def add_parser(commands: Subcommands, common: argparse.ArgumentParser) -> None:
    """Registers the subcommand."""
    about = "print a credential that allows less than the group's secret"
    parser = commands.add_parser("grant", parents=[common], help=about, description=about)
    parser.add_argument("--role", choices=(CLIENT, OPERATOR), default=CLIENT, help="the grant's role (default: client)")
    parser.add_argument(
        "--namespace",
        action="append",
        default=[],
        metavar="PATTERN",
        help='a namespace that the grant covers, where "*" matches any text; may be repeated',
    )
    parser.add_argument(
        "--until", default="", metavar="DATE", help="when the grant expires, in UTC, as in 2027-01-31T18:00"
    )
    parser.add_argument("--id", default="", metavar="ID", help="the id by which to revoke it (default: a new one)")
    parser.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    try:
        line = _make_grant_line(arguments)
    except NotAuthenticated as error:
        raise CommandRefused(str(error)) from None
    except ImportError:  # making a certificate needs an optional package, which the message names
        raise CommandRefused(CRYPTOGRAPHY_NEEDED) from None
    make_output_private()  # programs refuse a secret file that others can read
    say(line)
    return 0


def _make_grant_line(arguments: argparse.Namespace) -> str:
    """Returns the grant's text, followed by the key that is derived from that text and the group's secret."""
    key = read_key(configure_client(arguments, needs_group=False).secret)
    if key.grant:
        raise CommandRefused("the secret file holds a grant itself: only the group's secret can make grants")
    # The grant's holder lacks the secret, and recognizes the replicas by the digest of their certificate.
    certificate, _ = make_certificate(key.secret, key.group)
    grant = Grant(
        group=key.group,
        id=arguments.id or secrets.token_hex(ID_BYTES),
        role=arguments.role,
        namespaces=tuple(arguments.namespace),
        until=arguments.until,
        certificate=hashlib.sha256(certificate).hexdigest(),
    )
    text = str(grant)
    Grant.parse(text)  # raises a ValueError for an invalid field, such as an --until that is no date
    if grant.has_ended(time.time()):
        raise CommandRefused(f"--until {arguments.until} has passed already (it is UTC)")
    if len(text) > GRANT_BYTES_MAX:
        raise CommandRefused(f"the grant takes {len(text)} bytes, and the limit is {GRANT_BYTES_MAX}")
    return f"{text} {key_of(text, key.secret).hex()}"
