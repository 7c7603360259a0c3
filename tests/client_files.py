# SPDX-License-Identifier: Apache-2.0
"""A host with its own two `client.toml` files, on which this process does not count as a test run."""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple
from unittest import mock

from dthreading._client.settings import client_file, config, environment_check, projects, runner_detection


class Host(NamedTuple):
    """The home folder and the two configuration files, which do not exist at first."""

    home: Path
    user: Path
    system: Path


def write(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


@contextlib.contextmanager
def host_in(folder: Path) -> Iterator[Host]:
    host = Host(folder / "home", folder / "home/.config/dthreading/client.toml", folder / "etc/dthreading/client.toml")
    config.unbind()
    with (
        mock.patch.dict(os.environ, {"HOME": str(host.home)}, clear=True),
        mock.patch.object(client_file, "SYSTEM_FILE", str(host.system)),
        mock.patch.object(runner_detection, "environment_of_runner", return_value=None),
        mock.patch.object(runner_detection, "_run_name", ""),
        mock.patch.object(environment_check, "_warned", set()),
        mock.patch.object(projects, "_inherited", None),
    ):
        try:
            yield host
        finally:
            config.unbind()
