# SPDX-License-Identifier: Apache-2.0
"""`concoord replica`: its options become those of a `dthreading-server`, and this process becomes that server."""

import argparse
import contextlib
import json
import os
import socket
import subprocess
import sys
import time
from typing import Final, NoReturn

from concoord import classes, proxygenerator, route53
from concoord.clientproxy import ClientProxy, digest_of
from concoord.hosted import CLASS_VARIABLE, TOKEN_VARIABLE
from concoord.utils import NetworkLogger, own_address
from dthreading import NotAuthenticated

PORTS: Final = range(14000, 15001)
"""Without `-p`, the first free one of these is used."""

PYTHON: Final = (sys.executable, "-P")

SECRET_S: Final = 30
"""How long a joining replica waits for the secret, which the first replica may still be creating."""


def run(chosen: argparse.Namespace) -> NoReturn:
    """Starts the server. Raises ValueError or OSError with a message if that is not possible."""
    token = proxygenerator.token_of(classes.load(chosen.objectname))
    if chosen.route53 and not chosen.domain:
        raise ValueError("-r keeps the records of a domain at Amazon: name it with -n")
    if chosen.logger:
        NetworkLogger("", chosen.logger)  # rejects an invalid address
    host = chosen.addr or own_address()
    address = f"[{host}]" if ":" in host else host
    address += f":{chosen.port or _free_port(host)}"
    folder = route53.user_folder("XDG_STATE_HOME", ".local/state") / chosen.objectname / address
    words = ["--listen", address, *(("--data-dir", str(folder)) if chosen.writetodisk else ("--memory",))]
    if chosen.bootstrap and chosen.writetodisk and folder.exists():
        words += ["--join", chosen.bootstrap]  # without asking the group, whose majority may need this very replica
    elif chosen.bootstrap:
        words += _joining(chosen.bootstrap, address, chosen.objectname, token)
    words += ["--log-level", "debug"] if chosen.debug else []
    words += ["--domain", chosen.domain] if chosen.domain else []
    if chosen.route53:
        words += ["--route53", chosen.domain]
        os.environ.update(route53.variables())
    os.environ.update({CLASS_VARIABLE: chosen.objectname, TOKEN_VARIABLE: digest_of(token)})
    command = [*PYTHON, "-m", "concoord.console", address, chosen.objectname, chosen.logger]
    command.append(str(folder) if chosen.writetodisk else "")
    console = subprocess.Popen(command, stdin=subprocess.PIPE)
    assert console.stdin is not None
    for stream in (sys.stdout, sys.stderr):
        stream.flush()
        os.dup2(console.stdin.fileno(), stream.fileno())
    os.execv(sys.executable, [*PYTHON, "-m", "replicas.cli", *words])


def _free_port(host: str) -> int:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    socket.create_server((host, 0), family=family).close()  # raises if the address is not this machine's
    for port in PORTS:
        with contextlib.suppress(OSError), socket.create_server((host, port), family=family):
            return port
    raise ValueError(f"no port from {PORTS[0]} to {PORTS[-1]} is free: name one with -p")


def _joining(bootstrap: str, address: str, dotted: str, token: str | None) -> list[str]:
    """Returns the options for joining that group, which replace the former member at this address if there is one."""
    served = _served(bootstrap, token)
    if served != dotted:
        raise ValueError(f"the replicas at {bootstrap} keep a {served}, not a {dotted}")
    command = [*PYTHON, "-m", "dthreading.commands", "members", "list", "--json", "--servers", bootstrap]
    listing = subprocess.run(command, stdout=subprocess.PIPE, check=False)
    if listing.returncode:
        sys.exit(listing.returncode)  # it has printed the reason
    members = [member["address"] for member in json.loads(listing.stdout)["members"]]
    if members == [address]:
        raise ValueError(f"the replica at {address} is the one to join: give this one another address or port")
    others = ",".join(member for member in members if member != address)
    return ["--join", others, *(("--replace", address) if address in members else ())]


def _served(bootstrap: str, token: str | None) -> str:
    for _ in range(SECRET_S):
        with contextlib.suppress(NotAuthenticated):
            return ClientProxy(bootstrap, token=token).served
        time.sleep(1)
    return ClientProxy(bootstrap, token=token).served
