# SPDX-License-Identifier: Apache-2.0
"""Inspects a host without changing it.

`facts` reports the state of the host and its replica, and `problems` checks whether a new replica could run there. This
file is sent to the host and run there (`RemoteShell.call`), so it uses only the standard library, and both functions
return values that JSON can express.
"""

import contextlib
import fcntl
import hashlib
import os
import platform
import re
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
from typing import Any, Final, NamedTuple, TypedDict

FREE_BYTES_MIN: Final = 300_000_000
"""The disk space for two versions of the package, and for a log until its first snapshot."""

PROBE_BYTES: Final = 4096
"""How much is written to test the disk: one block."""

CONNECT_TIMEOUT_S: Final = 5.0
"""A host that has not even refused a connection by then is behind a firewall that drops it."""

NOT_DURABLE: Final = frozenset({"tmpfs", "ramfs", "nobarrier", "barrier=0", "volatile", "fsync=volatile"})
"""File systems and mount options that lose synced data in a power failure."""

BUNDLES: Final = "lib/dthreading-*"
"""Matches the *bundles* in a replica's folder: the copies of our code and libraries that `up` has made."""


class Facts(NamedTuple):
    """The state of a host and its replica."""

    folder: str
    """The absolute path of the replica's folder."""
    python: str
    """The path of the interpreter."""
    python_version: str
    abi: str
    """The ABI tag, as in the names of wheels: "cp315"."""
    machine: str
    """The system and the processor: "linux x86_64"."""
    glibc: str
    """The version of glibc; "" for another C library."""
    files: dict[str, str]
    """By name, the SHA-256 of each file that `up` has written."""
    bundles: list[str]
    """The names of the bundles in the folder, including incomplete ones."""
    version: str
    """The version of dthreading that is installed; "" if none is."""
    options: dict[str, Any]
    """The contents of the replica's options file."""
    has_data: bool
    has_systemd: bool
    """Whether `systemd --user` is to be used: it is available, and the replica was not started without it."""
    lingers: bool
    """Whether `systemd --user` keeps running after the user logs out."""
    is_started: bool
    """Whether there is something to stop, if only a unit that keeps restarting."""
    is_running: bool
    is_elsewhere: bool
    """Whether its unit belongs to a replica in another folder."""


class ProblemReport(TypedDict):
    """The result of `problems`, which travels as JSON."""

    problems: list[str]
    """One sentence for each problem."""
    time: float
    """The host's time, which the caller compares with its own."""


class _UnitState(NamedTuple):
    """The state of a unit, as `systemd --user` reports it. The defaults stand for a replica without systemd."""

    has_systemd: bool = False
    is_loaded: bool = False
    is_active: bool = False
    exec_start: str = ""
    """The unit's command, in the form "{ path=PROGRAM ; ... }"."""


def facts(folder: str, unit: str, identity: str) -> dict[str, Any]:
    """Returns the `Facts` as a dict, for JSON.

    Args:
        folder: the replica's folder, which may be relative to the user's home.
        unit: the name of its systemd unit.
        identity: the name of the file that every data directory in use has.

    """
    root = Path.home() / Path(folder).expanduser()
    files = _read_files(root, unit)
    pid_file = root / "pid"
    # A replica that was started without systemd is also stopped without it.
    state = _UnitState() if pid_file.exists() else _unit_state(unit)
    is_running = _is_locked(pid_file) or state.is_active
    # A unit is named after its port alone, so it may be that of a replica in another folder.
    is_own_unit = "version" in files or f"={root}/bin/" in state.exec_start
    abi, machine, glibc = platform_tags()
    return Facts(
        folder=str(root),
        python=sys.executable,
        python_version=sysconfig.get_python_version(),
        abi=abi,
        machine=machine,
        glibc=glibc,
        files={name: hashlib.sha256(text).hexdigest() for name, text in files.items()},
        bundles=[path.name for path in root.glob(BUNDLES)],
        version=files.get("version", b"").decode().strip(),
        options=tomllib.loads(files.get("server.toml", b"").decode()),
        has_data=(root / "data" / identity).exists(),
        has_systemd=state.has_systemd,
        lingers=state.has_systemd and _lingers(),
        is_started=state.is_loaded or is_running,
        is_running=is_running,
        is_elsewhere=state.is_loaded and not is_own_unit,
    )._asdict()


def _read_files(root: Path, unit: str) -> dict[str, bytes]:
    """Returns the contents of the files that `up` has written, by name."""
    files = {}
    for name in ("secret", "server.toml", "version", "bin/dthreading", "bin/dthreading-server", unit):
        with contextlib.suppress(FileNotFoundError):
            files[name] = (root / name).read_bytes()
    return files


def _unit_state(unit: str) -> _UnitState:
    properties = _properties("systemctl", "--user", "show", unit)
    is_loaded = properties.get("LoadState") == "loaded"
    return _UnitState(
        has_systemd=bool(properties),
        is_loaded=is_loaded,
        is_active=is_loaded and _is_active(properties),
        exec_start=properties.get("ExecStart", ""),
    )


def _lingers() -> bool:
    return _properties("loginctl", "show-user", str(os.getuid())).get("Linger") == "yes"


def _is_active(properties: dict[str, str]) -> bool:
    """Whether the unit with these properties runs, or is about to."""
    state = properties["SubState"]
    if state == "dead":
        return "Job" in properties  # its start is queued
    return state in {"start", "running"}


def _properties(*command: str) -> dict[str, str]:
    """The properties that a systemd tool prints; empty if it is missing or fails."""
    if shutil.which(command[0]) is None:
        return {}
    result = subprocess.run(command, capture_output=True, text=True, errors="replace", check=False)  # noqa: S603
    if result.returncode:
        return {}
    pairs = (line.partition("=") for line in result.stdout.splitlines())
    return {name: value for name, _, value in pairs if value}


def _is_locked(path: Path) -> bool:
    """Whether a process holds the lock on that file, as a replica without systemd does on `pid`."""
    try:
        with path.open("rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    except FileNotFoundError:
        pass
    return False


def platform_tags() -> tuple[str, str, str]:
    """Returns the `abi`, `machine` and `glibc` of `Facts`, which decide which wheels this Python can use."""
    abi = f"cp{sys.version_info.major}{sys.version_info.minor}{sys.abiflags}"
    library, version = platform.libc_ver()
    glibc = version if library == "glibc" else ""
    return abi, f"{sys.platform} {platform.machine()}", glibc


def problems(folder: str, ports: list[tuple[str, int]], peers: list[tuple[str, int]]) -> ProblemReport:
    """Checks that a replica could use `folder`, listen at `ports` and reach `peers`, both lists of (host, port)."""
    if sys.platform != "linux":
        return {"problems": [f"it runs {platform.system()}, and `up` sets up Linux only"], "time": time.time()}
    with ThreadPoolExecutor() as pool:  # each unreachable peer may take CONNECT_TIMEOUT_S
        messages = [*_disk_problems(Path(folder)), *map(_port_problem, ports), *pool.map(_route_problem, peers)]
    return {"problems": [message for message in messages if message], "time": time.time()}


def _mount_type_and_options(folder: Path) -> set[str]:
    """The type and the options of the file system that has this folder."""
    mounts = {}
    for line in Path("/proc/self/mounts").read_bytes().splitlines():  # names may be in any encoding
        _device, escaped, kind, options, *_ = map(os.fsdecode, line.split())
        point = re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), escaped)  # "\040" is a space
        mounts[Path(point)] = {kind, *options.split(",")}
    return next((mounts[path] for path in (folder, *folder.parents) if path in mounts), set())


def _disk_problems(folder: Path) -> Iterator[str]:
    """Yields the reasons why a replica cannot use the folder. If it does not exist, checks its nearest parent."""
    existing = next(path for path in (folder, *folder.parents) if path.exists()).resolve()
    has_files = any(path.name != "lost+found" for path in folder.glob("*"))
    if has_files and not any(folder.glob(BUNDLES)):  # a bundle is the first thing that `up` puts there
        yield f"{folder} holds other files: name an empty `folder`"
    mount = _mount_type_and_options(existing)
    if not_durable := mount & NOT_DURABLE:
        yield f"{existing} is on a file system that is not durable ({min(not_durable)}): name a `folder` on a disk"
    if "noexec" in mount:
        yield f"no program may run in {existing} (noexec): name another `folder`"
    try:
        with tempfile.TemporaryFile(dir=existing, buffering=0) as file:
            file.write(bytes(PROBE_BYTES))
            os.fsync(file.fileno())
    except OSError as error:
        yield f"nothing can be written and synced in {existing} ({error.strerror}): name another `folder`"
    free = shutil.disk_usage(existing).free
    if free < FREE_BYTES_MIN:
        yield f"{existing} has {free // 10**6} MB left, and a replica needs {FREE_BYTES_MIN // 10**6}"


def _port_problem(endpoint: tuple[str, int]) -> str | None:
    """Returns why a replica could not listen at that host and port, or None if it could."""
    host, port = endpoint
    try:
        family, *_, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
        socket.create_server(address, family=family).close()
    except PermissionError:
        return (
            f"this user may not listen at port {port}: use one above 1023, or set net.ipv4.ip_unprivileged_port_start"
        )
    except socket.gaierror as error:
        return f"it cannot look up {host} ({error.strerror}): set its `address`"
    except OSError as error:
        why = os.strerror(error.errno or 0)
        return f"it cannot listen at {host}:{port} ({why}): correct its `address`, or set `listen`"
    return None


def _route_problem(endpoint: tuple[str, int]) -> str | None:
    """Returns why that host and port cannot be reached from here, or None if they can."""
    try:
        socket.create_connection(endpoint, CONNECT_TIMEOUT_S).close()
    except ConnectionRefusedError:  # reachable, though nothing listens there yet
        pass
    except OSError as error:
        host, port = endpoint
        return f"it does not reach {host}:{port} ({error.strerror or error}): check the address and the firewall"
    return None
