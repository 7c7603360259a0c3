# SPDX-License-Identifier: Apache-2.0
"""Runs another package's own tests with `threading` and `queue` swapped in that package's modules only.

    python -m compat.swap --package cachetools -- path/to/cachetools/tests

The package must be installed in this environment, and its tests be at hand. The group is three replicas without disks,
unless --group says otherwise. Nothing is expected of the tests: what pytest says is the outcome.
"""

import argparse
import contextlib
import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from compat.swap import hook


def main() -> int:
    """Starts a group, installs the hook, and hands over to pytest: its exit code is ours."""
    parser = argparse.ArgumentParser(prog="python -m compat.swap", description=__doc__.splitlines()[0])
    parser.add_argument("--package", action="append", required=True, metavar="NAME", help="swap in its modules")
    parser.add_argument("--group", choices=("replicas", "memory", "local", "none"), default="memory")
    parser.add_argument("pytest", nargs="*", help="arguments of pytest, after --")
    arguments = parser.parse_args()
    os.environ.setdefault("DTHREADING_NAMING", "auto")
    with group(arguments.group):
        if arguments.group != "none":
            hook.install(arguments.package)
        leave_room()
        # In an editable installation, our plugin can no longer be imported.
        code = int(pytest.main(["-p", "no:cacheprovider", "-p", "no:dthreading", *arguments.pytest]))
        close()
    print("swapped imports:", "; ".join(hook.swapped) or "NONE, so nothing was tested")
    return code if hook.swapped or arguments.group == "none" else 2


@contextlib.contextmanager
def group(kind: str) -> Iterator[None]:
    """Runs the group for the duration of the context. With `none`, the tests run unchanged for comparison."""
    if kind == "none":
        yield
        return
    if kind == "local":
        from dthreading.testing import local

        with local.group():
            yield
        return
    from tests.cluster import Cluster

    with Cluster(3, memory=kind == "memory") as cluster:
        os.environ.update(cluster.client_environment())
        cluster.leader()
        yield


def leave_room() -> None:
    """Removes these sources from the import path, so that our `tests` does not shadow the package's."""
    root = str(Path(__file__).resolve().parents[2])
    sys.path[:] = [entry for entry in sys.path if entry not in {"", root}]
    for name in [name for name in sys.modules if name == "tests" or name.startswith("tests.")]:
        del sys.modules[name]


def close() -> None:
    """Closes the session, so that no client thread is running when the group stops."""
    runtime = sys.modules.get("dthreading._client.transport.runtime")
    if runtime is not None:
        runtime.client().close()


if __name__ == "__main__":
    sys.exit(main())
