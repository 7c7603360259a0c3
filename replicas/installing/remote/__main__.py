# SPDX-License-Identifier: Apache-2.0
"""What `dthreading up` hands its words to: from those to an exit code."""

from __future__ import annotations

import sys

from replicas.daemon.settings.address import BadOptions
from replicas.installing.remote.group_commands import Group
from replicas.installing.remote.plan import read_plan
from replicas.installing.remote.remote_replica import Site
from replicas.installing.remote.ssh import connections
from replicas.installing.steps import StepFailed


def main(file: str, verb: str, host: str, successor: str, *words: str) -> int:
    """0: it is so; 1: somebody should look; 2: refused, and nothing was changed."""
    sites: list[Site] = []
    try:
        plan = read_plan(file)
        with connections() as connect:
            sites += [Site(entry, plan, connect(entry.ssh)) for entry in plan.hosts]
            group = Group(plan, sites)
            verbs = {
                "up": group.up,
                "check": group.check,
                "prepare": group.prepare,
                "status": group.status,
                "logs": lambda: group.logs(host),
                "upgrade": lambda: group.up(upgrade=True),
                "replace": lambda: group.replace(host, successor),
                "run": lambda: group.run(words),
                "down": group.down,
            }
            return verbs[verb]()
    except (BadOptions, StepFailed) as error:
        print(f"dthreading: {error}", file=sys.stderr)
        if any(site.is_changed for site in sites):
            print("The steps before that are done; the command can be given again.", file=sys.stderr)
            return 1
        print("Nothing was changed.", file=sys.stderr)
        return 2 if isinstance(error, BadOptions) else 1
    except KeyboardInterrupt:
        print("dthreading: interrupted; the command can be given again", file=sys.stderr)
        return 130
    except BrokenPipeError:  # the reader has seen enough
        sys.stdout = None
        return 1


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
