# SPDX-License-Identifier: Apache-2.0
"""The client takes the functions that tests often patch from one module, `os_calls`."""

import ast
from collections.abc import Iterator

from tests.project.test_architecture import SOURCES, TREES, below, is_type_checking

OFTEN_PATCHED = frozenset({
    "fcntl.fcntl", "os.getpid", "os.pipe", "os.urandom", "select.poll", "select.select", "subprocess.Popen",
    "subprocess.run", "threading.Thread", "time.clock_gettime", "time.monotonic", "time.perf_counter", "time.sleep",
})  # fmt: skip

MAY_BE_PATCHED = (
    "dthreading._system.os_calls",
    "dthreading._client.discovery.embedded_start",  # its `subprocess` comes from `os_calls`
    # These are built on the client's public interface, as a program is.
    "dthreading.limits", "dthreading.testing",
    # These run in replicas and commands.
    "replicas", "dthreading.commands", "dthreading._system.process_trees", "dthreading._system.files",
    "dthreading._system.embedded_folder", "dthreading._system.windows", "dthreading.wire.auth.keys",
    "dthreading._system.output", "dthreading.wire.sockets", "dthreading.objects.ready",
)  # fmt: skip


def direct_uses(node: ast.AST) -> Iterator[tuple[str, int]]:
    """Yield each `module.name` that the code reads or imports at run time, with its line."""
    match node:
        case ast.Attribute(value=ast.Name(id=module), attr=name):
            yield f"{module}.{name}", node.lineno
        case ast.ImportFrom(module=module, names=names):
            yield from ((f"{module}.{alias.name}", node.lineno) for alias in names)
    annotations = [getattr(node, "annotation", None), getattr(node, "returns", None)]
    for child in node.orelse if is_type_checking(node) else ast.iter_child_nodes(node):
        if child not in annotations:
            yield from direct_uses(child)


def test_client_takes_often_patched_functions_from_os_calls() -> None:
    """A mock in a user's test must neither hang the client nor make it lose a lock."""
    wrong = [
        f"{path}:{line} uses {used}: take it from dthreading._system.os_calls"
        for name, path in SOURCES.items()
        if not any(below(name, excused) for excused in MAY_BE_PATCHED)
        for used, line in direct_uses(TREES[name])
        if used in OFTEN_PATCHED
    ]
    assert not wrong, "\n".join(wrong)


def test_direct_uses_has_calls_and_imports_but_no_annotations() -> None:
    tree = ast.parse("from time import sleep\ndef f(t: threading.Thread) -> None:\n    os.getpid()")
    assert list(direct_uses(tree)) == [("time.sleep", 1), ("os.getpid", 3)]
