# SPDX-License-Identifier: Apache-2.0
"""Inspects a host without changing it. This file is sent there and run, so it uses only the standard library."""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import os
import platform
import shutil
import socket
import subprocess
import sys
import sysconfig
import tempfile
import time
import tomllib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final, NamedTuple

__all__ = ["Facts", "facts", "platform_tags", "problems"]

FREE_BYTES_MIN: Final = 300_000_000
"""For two versions of the package, and a log until its first snapshot."""

CONNECT_TIMEOUT_S: Final = 5.0
"""A host that has not even refused a connection by then is behind a firewall that drops it."""

NOT_DURABLE: Final = frozenset({"tmpfs", "ramfs", "nobarrier", "barrier=0", "volatile", "fsync=volatile"})
"""File systems and mount options that lose synced data in a power failure."""

BUNDLES: Final = "lib/dthreading-*"
"""A folder that has these belongs to a replica."""


class Facts(NamedTuple):
    """The state of a host and its replica."""

    folder: str
    python: str
    python_version: str
    abi: str
    """As in the names of wheels."""
    machine: str
    glibc: str
    """Empty: it has another C library."""
    files: dict[str, str]
    """By name, the SHA-256 of each file that `up` has written."""
    libraries: list[str]
    """The bundles that it has."""
    version: str
    options: dict[str, Any]
    has_data: bool
    has_systemd: bool
    lingers: bool
    """Whether `systemd --user` keeps running after the user logs out."""
    is_started: bool
    """Whether there is something to stop, if only a unit that keeps restarting."""
    is_running: bool
    is_elsewhere: bool
    """Whether its unit belongs to a replica in another folder."""


def facts(folder: str, unit: str, identity: str) -> dict[str, Any]:
    """The `Facts`, as a dict."""
    home = Path.home() / Path(folder).expanduser()
    files = {}
    for name in ("secret", "server.toml", "version", "bin/dthreading", "bin/dthreading-server", unit):
        with contextlib.suppress(FileNotFoundError):
            files[name] = (home / name).read_bytes()
    # A replica that was started without systemd is also stopped without it.
    properties = {} if (home / "pid").exists() else _properties("systemctl", "--user", "show", unit)
    is_loaded = properties.get("LoadState") == "loaded"
    is_running = _is_locked(home / "pid") or (
        is_loaded
        and (
            properties["SubState"] in {"start", "running"} or (properties["SubState"] == "dead" and "Job" in properties)
        )
    )
    abi, machine, glibc = platform_tags()
    return Facts(
        folder=str(home),
        python=sys.executable,
        python_version=sysconfig.get_python_version(),
        abi=abi,
        machine=machine,
        glibc=glibc,
        files={name: hashlib.sha256(text).hexdigest() for name, text in files.items()},
        libraries=[path.name for path in home.glob(BUNDLES)],
        version=files.get("version", b"").decode().strip(),
        options=tomllib.loads(files.get("server.toml", b"").decode()),
        has_data=(home / "data" / identity).exists(),
        has_systemd=bool(properties),
        lingers=bool(properties) and _properties("loginctl", "show-user", str(os.getuid())).get("Linger") == "yes",
        is_started=is_loaded or is_running,
        is_running=is_running,
        is_elsewhere=is_loaded and "version" not in files and f"={home}/bin/" not in properties.get("ExecStart", ""),
    )._asdict()


def platform_tags() -> tuple[str, str, str]:
    """The `abi`, `machine` and `glibc` of this Python."""
    abi = f"cp{sys.version_info.major}{sys.version_info.minor}{sys.abiflags}"
    library, version = platform.libc_ver()
    return abi, f"{sys.platform} {platform.machine()}", version if library == "glibc" else ""


def problems(folder: str, ports: list[tuple[str, int]], peers: list[tuple[str, int]]) -> dict[str, Any]:
    """What keeps this host from running a replica, one sentence each; and its clock."""
    if sys.platform != "linux":
        return {"problems": [f"it runs {platform.system()}, and `up` sets up Linux only"], "time": time.time()}
    with ThreadPoolExecutor() as pool:
        found = [*_disk_problems(Path(folder)), *map(_port_problem, ports), *pool.map(_route_problem, peers)]
    return {"problems": [message for message in found if message], "time": time.time()}


def _properties(*command: str) -> dict[str, str]:
    """The properties that a systemd tool prints; empty if it is missing or fails."""
    if shutil.which(command[0]) is None:
        return {}
    done = subprocess.run(command, capture_output=True, text=True, errors="replace", check=False)  # noqa: S603
    pairs = (line.partition("=") for line in done.stdout.splitlines())
    return {} if done.returncode else {name: value for name, _, value in pairs if value}


def _is_locked(path: Path) -> bool:
    try:
        with path.open("rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    except FileNotFoundError:
        pass
    return False


def _disk_problems(folder: Path) -> Iterator[str]:
    existing = next(path for path in (folder, *folder.parents) if path.exists()).resolve()
    if any(path.name != "lost+found" for path in folder.glob("*")) and not any(folder.glob(BUNDLES)):
        yield f"{folder} holds other files: name an empty `folder`"
    rows = [line.replace("\\040", "\0").split() for line in Path("/proc/self/mounts").read_text().splitlines()]
    mounts = {Path(point.replace("\0", " ")): {kind, *options.split(",")} for _, point, kind, options, *_ in rows}
    mount: set[str] = next((mounts[path] for path in (existing, *existing.parents) if path in mounts), set())
    if not_durable := mount & NOT_DURABLE:
        yield f"{existing} does not keep what was synced ({min(not_durable)}): name a `folder` on a disk"
    if "noexec" in mount:
        yield f"no program may run in {existing} (noexec): name another `folder`"
    try:
        with tempfile.TemporaryFile(dir=existing, buffering=0) as file:
            file.write(bytes(4096))
            os.fsync(file.fileno())
    except OSError as error:
        yield f"nothing can be written and synced in {existing} ({error.strerror}): name another `folder`"
    if (free := shutil.disk_usage(existing).free) < FREE_BYTES_MIN:
        yield f"{existing} has {free // 10**6} MB left, and a replica needs {FREE_BYTES_MIN // 10**6}"


def _port_problem(place: tuple[str, int]) -> str:
    host, port = place
    try:
        family, *_, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
        socket.create_server(address, family=family).close()
    except PermissionError:
        return f"this user may not listen at port {port}: take one above 1023, or net.ipv4.ip_unprivileged_port_start"
    except socket.gaierror as error:
        return f"it cannot look up {host} ({error.strerror}): say its `address`"
    except OSError as error:
        why = os.strerror(error.errno or 0)
        return f"it cannot listen at {host}:{port} ({why}): mend its `address`, or say where to `listen`"
    return ""


def _route_problem(place: tuple[str, int]) -> str:
    try:
        socket.create_connection(place, CONNECT_TIMEOUT_S).close()
    except ConnectionRefusedError:  # reachable, though nothing listens there yet
        pass
    except OSError as error:
        host, port = place
        return f"it does not reach {host}:{port} ({error.strerror or error}): look at address and firewall"
    return ""
