# SPDX-License-Identifier: Apache-2.0
"""A test-only `dthreading-server` that holds back workers' calls for an hour, so that whatever waits for that hangs."""

import sys

from replicas import cli
from replicas.replica import core
from replicas.replica.clients import held_commands

HOUR_MS = 3_600_000

if __name__ == "__main__":
    vars(core)["GET_HOLD_MS"] = HOUR_MS
    vars(held_commands)["HOLD_MS"] = HOUR_MS
    vars(held_commands)["HOLD_MS"] = HOUR_MS  # an acknowledgement that is logged would end the hold
    sys.exit(cli.main())
