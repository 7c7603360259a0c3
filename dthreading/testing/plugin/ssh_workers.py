# SPDX-License-Identifier: Apache-2.0
"""The pytest plugin's hooks for workers on real hosts, which may differ from this machine, or be lost.

A `node` is pytest-xdist's `WorkerController`, and a `gateway` is its connection. Both are untyped.
"""

import itertools
import os
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Final

import pytest

from dthreading.testing.machines.machines import import_path
from dthreading.testing.machines.real_hosts import SshGroup
from dthreading.testing.machines.ssh_holder import digest

__all__ = ["SshWorkers"]

FILES_MAX: Final = 5
"""How many of the files that differ on a host are named, so that they fit on a line."""


class SshWorkers:
    """The hooks of the starting process. `interpreters` is the result of `SshGroup.prepare_hosts`."""

    def __init__(self, config: pytest.Config, group: SshGroup, interpreters: dict[str, str]) -> None:
        self._config = config
        self._group = group
        self._hosts = {command: host for host, command in interpreters.items()}
        self._different_files: dict[str, list[Path]] = {}
        """By host, the files with tests that are not as on this machine."""
        self._patch = pytest.MonkeyPatch()
        config.add_cleanup(self._patch.undo)

    def configure(self, node: Any) -> str:
        """Prepares a new or replaced worker, and returns the path of the `GroupServer`'s socket on its host."""
        host = self._host_of(node)
        # pytest-xdist sends this list next. Without one, it would put the working directory before all modules.
        self._patch.setattr("xdist.workermanage._sys_path", _sys_path_for(node.gateway))
        # A worker that has finished would not report the loss, and the others may be waiting for the host's replica.
        self._group.when_disconnected(host, lambda: node.notify_inproc("errordown", node=node, error="host is lost"))
        return self._group.control_socket_of(host)

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: Any, error: object) -> None:
        """Ends the run if the worker's host is lost, before pytest-xdist tries to start another worker there."""
        if error is not None:
            self._digests_on(self._host_of(node), [])

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_node_collection_finished(self, node: Any, ids: Sequence[str]) -> None:
        """Compares the files that the worker has collected, and those that this machine would collect."""
        config = self._config
        names = {nodeid.partition("::")[0] for nodeid in ids}
        paths = {config.rootpath / name for name in names}
        for argument in config.args:
            paths.update(self._test_files_in(config.invocation_params.dir / argument.partition("::")[0]))
        folders = {folder for path in paths for folder in path.parents if folder.is_relative_to(config.rootpath)}
        paths.update(folder / "conftest.py" for folder in folders)  # also those above the arguments
        files = sorted({Path(os.path.normpath(path)) for path in paths})
        host = self._host_of(node)
        pairs = zip(files, self._digests_on(host, files), strict=True)
        self._different_files[host] = [file for file, theirs in pairs if theirs != digest(file)]

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        """Warns of hosts with other tests. The run does not fail, since that may be intended."""
        for host, files in sorted(self._different_files.items()):
            names = [os.path.relpath(file, self._config.invocation_params.dir) for file in files[:FILES_MAX]]
            if len(files) > FILES_MAX:
                names.append(f"{len(files) - FILES_MAX} more")
            if names:
                line = f"the host {host} has other tests than this machine, in {', '.join(names)}"
                terminalreporter.write_line(f"dthreading: {line}", yellow=True)

    def _host_of(self, node: Any) -> str:
        return self._hosts[node.gateway.spec.python]

    def _digests_on(self, host: str, files: Sequence[Path]) -> list[str]:
        """As `SshGroup.digests_on`, but ends the run if the host is lost."""
        digests = self._group.digests_on(host, files)
        if digests is None:
            pytest.exit(f"the connection to the host {host} is lost", pytest.ExitCode.TESTS_FAILED)
        return digests

    def _test_files_in(self, path: Path) -> Iterator[Path]:
        """Yields the test modules and each conftest.py in the folder `path`, without importing them."""
        config = self._config
        patterns = ["conftest.py", *config.getini("python_files")]
        for folder, folders, names in os.walk(path):
            folders[:] = [name for name in folders if not self._is_ignored(Path(folder, name))]
            for name in names:
                file = Path(folder, name)
                if any(map(file.match, patterns)) and not self._is_ignored(file):
                    yield file

    def _is_ignored(self, path: Path) -> bool:
        try:
            return bool(self._config.hook.pytest_ignore_collect(collection_path=path, config=self._config))
        except Exception:  # noqa: BLE001 - a user's hook may need a worker, since pytest-xdist calls it only there
            return True


def _sys_path_for(gateway: Any) -> list[str]:
    """The host's own `sys.path`, with the project's entries on the same side of the standard library as here."""
    standard = str(Path(os.__file__).parent)
    leading = {str(Path(entry).absolute()) for entry in itertools.takewhile(standard.__ne__, sys.path)}
    entries = [entry for entry in import_path() if Path(entry).exists()]
    before = [entry for entry in entries if entry in leading]
    after = [entry for entry in entries if entry not in leading]
    channel = gateway.remote_exec("import sys; channel.send(sys.path)")
    own = [entry for entry in channel.receive() if entry]  # "" is the working directory
    channel.waitclose()
    return before + own + after
