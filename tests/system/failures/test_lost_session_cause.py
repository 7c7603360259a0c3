# SPDX-License-Identifier: Apache-2.0
"""The messages about a lost session say why the program could not reconnect."""

from pathlib import Path

from tests.cluster import Cluster
from tests.system.programs import Programs, until

HOLDER = """
    lock = threading.Lock(name="orders")
    lock.acquire()
    say("holds")
    told()
    try:
        lock.release()
    except threading.LockLost as error:
        say(error)
"""


def test_log_and_error_name_the_last_error_of_connecting(tmp_path: Path) -> None:
    with Cluster(1, memory=True) as one, Programs(one.client_environment(DTHREADING_LEASE="5"), tmp_path) as start:
        holder = start(HOLDER)
        holder.hears("holds")
        one.kill()
        until(lambda: "is lost" in holder.complaints())
        holder.tell()
        (logged,) = (line for line in holder.complaints().splitlines() if "is lost" in line)
        for message in (logged, holder.hears()):
            _, cause = message.split("the last error of connecting was: ")
            assert one.nodes[0].address in cause
