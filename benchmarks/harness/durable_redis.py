# SPDX-License-Identifier: Apache-2.0
"""A Redis server that syncs each write, for comparisons."""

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

from dthreading.testing.machines import Machine

START_S: Final = 120
LEFT_OUT: Final = "Redis was left out: it needs `redis-server` 7 or later and the package `redis`."

PORT: Final = 6379
"""The port on a simulated host, which has a network of its own."""

_DURABLE: Final = ("--appendonly", "yes", "--appendfsync", "always")


def is_installed() -> bool:
    """Whether the server and its Python client are installed."""
    return shutil.which("redis-server") is not None and importlib.util.find_spec("redis") is not None


@contextlib.contextmanager
def server() -> Iterator[Callable[[], Any] | None]:
    """Run a server on a Unix socket. Yield a function that makes a client, or None if either is not installed."""
    if not is_installed():
        yield None
        return
    redis = importlib.import_module("redis")
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "socket")
        words = ["--port", "0", "--unixsocket", str(path), *_DURABLE]
        with subprocess.Popen(["redis-server", *words], cwd=folder, stdout=subprocess.DEVNULL) as process:
            try:
                until = time.monotonic() + START_S
                while not path.exists() and process.poll() is None and time.monotonic() < until:
                    time.sleep(0.05)
                yield partial(redis.Redis, unix_socket_path=str(path)) if path.exists() else None
            finally:
                process.terminate()


@contextlib.contextmanager
def server_on(machine: Machine, data_folder: Path, sync_s: float) -> Iterator[None]:
    """Run a server on a simulated host, with syncs that are `sync_s` slower. It needs a C compiler."""
    library = machine.folder / "slow_sync.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("slow_sync.c")], check=True)
    environment = {"LD_PRELOAD": str(library), "SYNC_DELAY_NS": str(round(sync_s * 1e9))}
    address = "--bind", machine.address, "--port", str(PORT), "--protected-mode", "no"
    storage = "--dir", str(data_folder), "--save", "", *_DURABLE
    with contextlib.closing(machine.start("redis-server", *address, *storage, env=environment)) as program:
        program.wait_for("Ready to accept connections")
        yield
