# SPDX-License-Identifier: Apache-2.0
"""The entry point that `dthreading up` executes: runs one of its commands, and turns errors into exit codes."""

from __future__ import annotations

import sys

from replicas.daemon.settings.address import BadOptions
from replicas.installing.remote.group_commands import Group
from replicas.installing.remote.plan import read_plan
from replicas.installing.remote.remote_host import RemoteHost
from replicas.installing.remote.ssh import connections
from replicas.installing.steps import StepFailed


def main(file: str, verb: str, name: str, successor: str, *words: str) -> int:
    """Returns 0: done; 1: something needs attention; 2: refused, and nothing was changed."""
    hosts: list[RemoteHost] = []
    try:
        plan = read_plan(file)
        with connections() as connect:
            hosts += [RemoteHost(entry, plan, connect(entry.ssh)) for entry in plan.hosts]
            group = Group(plan, hosts)
            verbs = {
                "up": group.up,
                "check": group.check,
                "prepare": group.prepare,
                "status": group.status,
                "logs": lambda: group.logs(name),
                "upgrade": lambda: group.up(upgrade=True),
                "replace": lambda: group.replace(name, successor),
                "run": lambda: group.run(words),
                "down": group.down,
            }
            return verbs[verb]()
    except (BadOptions, StepFailed) as error:
        print(f"dthreading: {error}", file=sys.stderr)
        if any(host.is_changed for host in hosts):
            print("The steps before that are done; the command can be given again.", file=sys.stderr)
            return 1
        print("Nothing was changed.", file=sys.stderr)
        return 2 if isinstance(error, BadOptions) else 1
    except KeyboardInterrupt:
        print("dthreading: interrupted; the command can be given again", file=sys.stderr)
        return 130
    except BrokenPipeError:  # the reader (head, less) has exited
        sys.stdout = None
        return 1


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
