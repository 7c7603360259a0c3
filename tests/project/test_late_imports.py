# SPDX-License-Identifier: Apache-2.0
"""Only a user's own call imports one of our modules late, and it explains a failure (see `modules.installation`)."""

import ast
import subprocess
import sys
from collections.abc import Iterator
from typing import NamedTuple

import pytest

from tests.project.test_architecture import SOURCES, TREES, imports_of

UNATTENDED = (
    "replicas.",
    "dthreading._client.transport.",
    "dthreading._client.discovery.",
    "dthreading._client.process.",
    "dthreading._client.session.",
    "dthreading._system.",
    "dthreading.wire.",
)
"""The packages whose code a replica or the client's own threads run."""

SHORT_LIVED = ("dthreading.commands.", "dthreading.testing.", "replicas.installing.", "replicas.recovery.commands")
"""Commands and test tools, which import what they need within their first moments."""

AT_START = {
    "replicas.cli": None,
    "replicas.lifecycle": {
        "replicas.postgres.daemon",
        "replicas.daemon.metrics.endpoints",
        "replicas.daemon.dns_process",
    },
    "replicas.daemon.metrics.endpoints": {"replicas.daemon.metrics.exposition"},
    "replicas.daemon.sockets.credentials": {"replicas.daemon.sockets.issuers"},
    "dthreading._system.os_calls": {"dthreading._system.poller"},
    "dthreading._client.discovery.resolve": {"dthreading._client.discovery.name_servers"},
}
"""The modules that import another for an option, before the replica is ready or the client's thread starts.

None stands for any module.
"""

LOADED_BY = {
    "dthreading._client.process.task_waits": "dthreading._client.transport.event_loops",
    "dthreading._client.transport.event_loops": "dthreading.objects.async_proxy",
    "dthreading._client.transport.outages": "dthreading._groups",
    "dthreading._client.handles.async_handle": "dthreading._client.queues.async_public",
}
"""Modules that a function imports only where the program has already loaded the other one, which imports them."""


class LateImport(NamedTuple):
    importer: str
    target: str
    line: int


def late_imports() -> Iterator[LateImport]:
    """Yields the imports of our modules inside functions, except those that are known to be early enough."""
    for name in SOURCES:
        for found in imports_of(name):
            is_late = found.in_function and found.target in SOURCES and not name.startswith(SHORT_LIVED)
            is_at_start = name in AT_START and (AT_START[name] is None or found.target in AT_START[name])
            if is_late and not is_at_start and found.target not in LOADED_BY:
                yield LateImport(name, found.target, found.line)


def is_explained(late: LateImport) -> bool:
    return any(
        node.lineno < late.line <= (node.end_lineno or 0)
        for node in ast.walk(TREES[late.importer])
        if isinstance(node, ast.With) and ast.unparse(node.items[0]) in {"loading()", "explained_imports"}
    )


def test_replicas_and_clients_threads_import_our_modules_at_the_top() -> None:
    wrong = [late for late in late_imports() if late.importer.startswith(UNATTENDED)]
    assert not wrong, "another release may be installed by then: import it at the top of the file"


def test_late_import_explains_its_failure() -> None:
    wrong = [late for late in late_imports() if not is_explained(late)]
    assert not wrong, "put the import under `with loading():`"


@pytest.mark.parametrize(("module", "importer"), LOADED_BY.items())
def test_module_is_loaded_with_its_listed_importer(module: str, importer: str) -> None:
    program = f"import sys, {importer}; assert {module!r} in sys.modules"
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)


def test_replica_is_imported_on_a_python_without_ssl_and_ctypes() -> None:
    """All its modules are imported at the start, but these two are optional parts of CPython."""
    program = "import sys; sys.modules.update(ssl=None, ctypes=None); import replicas.cli, replicas.lifecycle"
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)
