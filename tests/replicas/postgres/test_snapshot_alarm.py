# SPDX-License-Identifier: Apache-2.0
"""With `--database`, following the advice of a snapshot's alarm also replaces the snapshot in the database."""

import json

from tests.replicas.postgres.postgres import Postgres
from tests.system.damage.host import new_host
from tests.system.damage.planted_bugs import CAUSE_SNAPSHOT, FILL, FILLED, MAKE_FAULTY, READ
from tests.system.damage.test_snapshot_alarm import Operator, serve
from tests.system.programs import until

STORED_SLOT = "SELECT slot FROM dthreading_group"


def test_advice_lets_a_server_start_again(postgres: Postgres) -> None:
    with new_host() as host:
        host.prefix = []  # the database's socket is in a folder of its own user
        operator = Operator("load", host, host.address(1))
        options = "--database", postgres.url, "--listen", host.address(1), "--election-ms", 1000
        server = serve(host, *options)
        operator.program(FILL + MAKE_FAULTY + CAUSE_SNAPSHOT)
        operator.follow(operator.wait_for_alarm())
        (status,) = json.loads(operator.command("status", "--json").output)["replicas"]
        until(lambda: postgres.primary.ask(STORED_SLOT) >= status["snapshot"])
        server.stop()
        serve(host, *options)
        assert operator.program(READ) == FILLED
