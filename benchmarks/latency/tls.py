# SPDX-License-Identifier: Apache-2.0
"""TLS overhead: one client's durable acquire/release pairs over TLS and in plaintext, in interleaved runs.

On loopback a group uses plaintext unless it has the operator's own certificates and no secret. The TLS group is
set up that way, so traffic between its replicas is encrypted too, as it is between hosts.
"""

import tempfile
from collections.abc import Callable
from pathlib import Path

from benchmarks.harness.core import Options, Section, Side, Table, alternate, group
from benchmarks.harness.worker import Worker
from tests.cluster import Cluster
from tests.replicas.daemon.certificate_authority import Authority

RATIO_MAX = 1.2
PAIRS = 40
"""The number of pairs in a round."""


def run(options: Options) -> Section:
    section = Section("Cost of a lock pair over TLS 1.3")
    with tempfile.TemporaryDirectory(prefix="dthreading-") as folder:
        authority = Authority(Path(folder))
        replica, client = authority.issue("replica", "127.0.0.1"), authority.issue("client")
        names = Path(folder, "names")
        names.write_text("name=replica role=peer\nname=client role=client\n")
        own = ("--tls-cert", str(replica), "--tls-ca", str(authority.file), "--tls-names", str(names))
        shown = {"DTHREADING_TLS_CERT": str(client), "DTHREADING_TLS_CA": str(authority.file)}
        with (
            group(memory=False) as clear,
            Cluster(3, options=own, secret=False) as encrypted,
            Worker(clear) as plainly,
            Worker(encrypted, **shown) as secretly,
        ):
            for worker in (plainly, secretly):
                worker.ask("locks", "one")
            found = alternate(
                Side(clear, _pairs(plainly)), Side(encrypted, _pairs(secretly)), rounds=options.pick(60, 16)
            )
    pair_us = [seconds / PAIRS * 1e6 for seconds in found.seconds]
    cpu_us = [seconds / PAIRS * 1e6 for seconds in found.cpu_s]
    section.add("durable pair over TLS, relative to plaintext", found.time_ratio, "x the time", RATIO_MAX)
    section.add("", found.cpu_ratio, "x the replicas' CPU")
    rows = [[name, pair_us[side], cpu_us[side]] for side, name in enumerate(("plaintext", "over TLS"))]
    section.tables.append(Table(["a pair", "us", "CPU us of all replicas"], rows, "Lower quartiles of the rounds"))
    return section


def _pairs(worker: Worker) -> Callable[[], float]:
    return lambda: float(worker.ask("pairs", PAIRS))
