# SPDX-License-Identifier: Apache-2.0
"""A Redis server that syncs each write, for comparisons."""

from __future__ import annotations

import contextlib
import importlib.util
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, Final

START_S: Final = 120
LEFT_OUT: Final = "Redis was left out: it needs `redis-server` 7 or later and the package `redis`."


@contextlib.contextmanager
def server() -> Iterator[Callable[[], Any] | None]:
    """Run a server on a Unix socket. Yield a function that makes a client, or None if either is not installed."""
    if shutil.which("redis-server") is None or importlib.util.find_spec("redis") is None:
        yield None
        return
    redis = importlib.import_module("redis")
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "socket")
        words = ["--port", "0", "--unixsocket", str(path), "--appendonly", "yes", "--appendfsync", "always"]
        with subprocess.Popen(["redis-server", *words], cwd=folder, stdout=subprocess.DEVNULL) as process:
            try:
                until = time.monotonic() + START_S
                while not path.exists() and process.poll() is None and time.monotonic() < until:
                    time.sleep(0.05)
                yield partial(redis.Redis, unix_socket_path=str(path)) if path.exists() else None
            finally:
                process.terminate()
