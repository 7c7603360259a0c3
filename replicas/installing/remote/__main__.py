# SPDX-License-Identifier: Apache-2.0
"""The entry point that `dthreading up` executes: runs one of its commands, and turns errors into exit codes."""

import sys
from typing import Final

from dthreading._system.output import ignore_stderr_failures
from replicas.daemon.settings.address import BadOptions
from replicas.installing.remote.group_commands import DeployedGroup
from replicas.installing.remote.hosts_file import read_plan
from replicas.installing.remote.remote_host import RemoteHost
from replicas.installing.remote.ssh import connections
from replicas.installing.systemd_service import StepFailed

FAILED: Final = 1
"""The exit code if a host or the group has failed. Some hosts may have been changed."""

REFUSED: Final = 2
"""The exit code if the command was refused, and nothing was changed."""

INTERRUPTED: Final = 130
"""The exit code after Ctrl-C: 128 + SIGINT, as a shell reports it."""


def main(file: str, verb: str, host_name: str, successor: str, *words: str) -> int:
    """Runs the command `verb` on the hosts in `file`, and returns the exit code.

    `host_name` is the argument of `logs` and `replace`, `successor` the second of `replace`, and `words` are those of
    `run`. `dthreading up` has parsed them already, and passes "" for a name that was left out.
    """
    hosts: list[RemoteHost] = []
    try:
        plan = read_plan(file)
        with connections() as connect:
            hosts = [RemoteHost(entry, plan, connect(entry.ssh)) for entry in plan.hosts]
            group = DeployedGroup(plan, hosts)
            verbs = {
                "up": group.up,
                "check": group.check,
                "prepare": group.prepare,
                "status": group.status,
                "logs": lambda: group.logs(host_name),
                "upgrade": lambda: group.up(upgrade=True),
                "replace": lambda: group.replace(host_name, successor),
                "run": lambda: group.run(words),
                "down": group.down,
            }
            return verbs[verb]()
    except (BadOptions, StepFailed) as error:
        for host in hosts:  # a host that could not be inspected is often the cause
            if host.error and f"{host.name}: {host.error}" not in str(error):
                print(f"{host.name}: {host.error}", file=sys.stderr)
        print(f"dthreading: {error}", file=sys.stderr)
        if any(host.is_changed for host in hosts):
            print("The earlier steps are done; it is safe to repeat the command.", file=sys.stderr)
            return FAILED
        print("Nothing was changed.", file=sys.stderr)
        if isinstance(error, BadOptions):
            return REFUSED
        return FAILED
    except KeyboardInterrupt:
        print("dthreading: interrupted; it is safe to repeat the command", file=sys.stderr)
        return INTERRUPTED
    except BrokenPipeError:  # the reader (head, less) has exited
        sys.stdout = None  # or Python would flush it at exit, and report the error again
        return FAILED


if __name__ == "__main__":
    ignore_stderr_failures()
    sys.exit(main(*sys.argv[1:]))
