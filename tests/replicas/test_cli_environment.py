# SPDX-License-Identifier: Apache-2.0
"""The commands under operating system failures: conflicting files, closed descriptors and blocked readers.

A replica reports such a failure, leaves files that it does not own untouched, and does not stop serving.
"""

import contextlib
import fcntl
import json
import logging
import os
import re
import select
import selectors
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from dthreading._system.output import WAITING_MAX, LineWriter
from dthreading.wire.messages import ConnectorRole
from replicas.daemon.process.log_output import _Handler, log
from replicas.daemon.settings.options import BadOptions, parse
from replicas.daemon.sockets import listener
from tests.call_helpers import until
from tests.cluster import ROOT, Cluster
from tests.raw_client import Raw, secret_in

TIMEOUT_S = 30


def serve(*arguments: str, folder: Path = ROOT) -> subprocess.CompletedProcess[str]:
    """Runs the server until it exits."""
    return subprocess.run(
        [sys.executable, "-m", "replicas.cli", *arguments],
        cwd=folder,
        env={**os.environ, "PYTHONPATH": str(ROOT), "XDG_STATE_HOME": str(folder)},
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )


# --- conflicting files


def test_regular_file_at_socket_path_is_not_removed(tmp_path: Path) -> None:
    """The cleanup after the refused start must not remove the file either."""
    tmp_path.chmod(0o700)
    precious = tmp_path / "precious"
    precious.write_text("a thesis")
    result = serve("--memory", "--listen", f"unix:{precious}")
    assert result.returncode == 2
    assert "there is something there that is not a socket" in result.stderr
    assert precious.read_text() == "a thesis"


def test_socket_of_running_replica_is_not_removed(tmp_path: Path) -> None:
    """A second replica is started with the address of the first, which must stay reachable."""
    tmp_path.chmod(0o700)
    path = tmp_path / "socket"
    with socket.socket(socket.AF_UNIX) as living:
        living.bind(str(path))
        living.listen()
        result = serve("--memory", "--listen", f"unix:{path}")
        assert result.returncode == 2
        assert "another process listens there already" in result.stderr
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(str(path))


def test_status_works_after_data_dir_is_moved() -> None:
    """The replica keeps running, since its files are open."""
    with Cluster(1) as cluster:
        (node,) = cluster.nodes
        node.data.rename(cluster.directory / "moved")
        status = node.ask("status")
        assert status["role"] == "leader"
        assert status["disk_bytes"] == 0


NOBODY = 65534
AS_NOBODY = f"""
import concurrent.futures.thread, encodings.idna, os, sys
from replicas import cli
from replicas.daemon.process import distribution
from replicas import lifecycle
from replicas.recovery import commands as offline
from replicas.daemon.settings import options
distribution.version(), distribution.foreign_package()  # imports that nobody might not be allowed
if os.geteuid() == 0:
    os.setgid({NOBODY})
    os.setuid({NOBODY})
sys.exit(cli.main(sys.argv[1:]))
"""


@pytest.mark.parametrize(
    "options",
    [
        "--check {closed}/data",
        "--check {closed}",
        "--recover-unsafe {closed}/data --data-dir {open}/new",
        "--recover-unsafe {open} --data-dir {closed}/new",
        "--join 127.0.0.1:1 --memory --listen 127.0.0.1:0 --secret-file {closed}/secret",
    ],
)
def test_permission_error_names_the_path(options: str) -> None:
    """This happens when a user runs the command on a directory that belongs to the service."""
    with tempfile.TemporaryDirectory() as base:
        place = {"closed": Path(base) / "closed", "open": Path(base) / "open"}
        for path in place.values():
            path.mkdir()
        for path in (Path(base), place["open"]):
            path.chmod(0o755)
        place["closed"].chmod(0)
        result = subprocess.run(
            [sys.executable, "-c", AS_NOBODY, *options.format(**place).split()],
            cwd=ROOT,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )
        place["closed"].chmod(0o700)
    assert result.returncode == 2, result.stderr
    (line,) = result.stderr.splitlines()
    assert line.startswith("dthreading-server: ")
    assert str(place["closed"]) in line
    assert "Permission denied" in line


def test_non_utf8_data_dir_name_is_supported(tmp_path: Path) -> None:
    """Regression: a status query crashed a replica in such a directory."""
    data = Path(os.fsdecode(os.fsencode(tmp_path / "data") + b"\xff"))
    with started(tmp_path, subprocess.DEVNULL, "--data-dir", str(data)) as (process, address):
        with Raw(address, secret_in(tmp_path / "secret"), ConnectorRole.ADMIN) as operator:
            assert operator.ask("status")["directory"] == f"{tmp_path / 'data'}\\xff"
        process.send_signal(signal.SIGTERM)
        assert process.wait(TIMEOUT_S) == 0


def test_startup_waits_for_port_held_by_outgoing_connection(tmp_path: Path) -> None:
    """The kernel may give a stopped replica's port to an outgoing connection. Exiting with the code for a used address
    would prevent a restart.
    """
    with socket.create_server(("127.0.0.1", 0)) as somebody, socket.socket() as outgoing:
        outgoing.bind(("127.0.0.1", 0))
        outgoing.connect(somebody.getsockname())
        port = outgoing.getsockname()[1]
        words = [sys.executable, "-m", "replicas.cli", "--memory", "--listen", f"127.0.0.1:{port}"]
        words += ["--secret-file", str(tmp_path / "secret")]
        with subprocess.Popen(
            words, cwd=ROOT, env={**os.environ, "PYTHONPATH": str(ROOT)}, stderr=subprocess.PIPE, text=True
        ) as process:
            try:
                assert process.stderr is not None
                assert f"a connection of another program has port {port}" in process.stderr.readline()
                outgoing.setsockopt(
                    socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)
                )  # frees the port at once
                outgoing.close()
                assert any(f"at 127.0.0.1:{port}" in line for line in process.stderr)
                process.send_signal(signal.SIGTERM)
                assert process.wait(TIMEOUT_S) == 0
            finally:
                process.kill()


def test_port_kept_by_outgoing_connection_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listener, "PORT_WAIT_S", 0.0)
    with socket.create_server(("127.0.0.1", 0)) as somebody, socket.socket() as outgoing:
        outgoing.bind(("127.0.0.1", 0))
        outgoing.connect(somebody.getsockname())
        address = "{}:{}".format(*outgoing.getsockname())
        with pytest.raises(BadOptions, match=f"cannot listen on {address}: a connection of another program"):
            listener.listen(parse(["--listen", address, "--memory"], {}))


# --- blocked readers and closed descriptors


@pytest.fixture
def stuck() -> Iterator[tuple[int, int]]:
    """Both ends of a full pipe."""
    reading, writing = os.pipe()
    for end in (reading, writing):
        os.set_blocking(end, False)
    with contextlib.suppress(BlockingIOError):
        while True:
            os.write(writing, bytes(4096))
    os.set_blocking(writing, True)  # like a supervisor's pipe
    yield reading, writing
    os.close(reading)
    os.close(writing)


def drained(reading: int) -> str:
    """The pipe's contents, without the bytes that filled it."""
    parts = []
    with contextlib.suppress(BlockingIOError):
        while part := os.read(reading, 65536):
            parts.append(part)
    return b"".join(parts).replace(b"\0", b"").decode()


@contextlib.contextmanager
def started(folder: Path, stderr: int, *options: str) -> Iterator[tuple[subprocess.Popen[str], str]]:
    """Starts a replica that logs to that descriptor, and gives its address once it is ready. It is stopped after the
    test.
    """
    words = [sys.executable, "-m", "replicas.cli", "--listen", "127.0.0.1:0"]
    words += ["--secret-file", str(folder / "secret"), *options]
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    with subprocess.Popen(
        words, cwd=ROOT, env=environment, stdout=subprocess.PIPE, stderr=stderr, text=True
    ) as process:
        try:
            assert process.stdout is not None
            with selectors.DefaultSelector() as selector:
                selector.register(process.stdout, selectors.EVENT_READ)
                assert selector.select(TIMEOUT_S), "it waits for the reader of its log"
            address = re.search(r" at (\S+), ", process.stdout.readline())
            assert address is not None
            yield process, address[1]
        finally:
            process.kill()


@pytest.mark.parametrize("as_json", [False, True])
def test_blocked_log_reader_does_not_block_replica(stuck: tuple[int, int], tmp_path: Path, as_json: bool) -> None:
    """The reader may be a hung supervisor, a pager or a stopped terminal. The log continues when it reads again."""
    reading, writing = stuck
    with started(tmp_path, writing, "--memory", *(["--log-json"] if as_json else [])) as (process, address):
        with Raw(address, secret_in(tmp_path / "secret"), ConnectorRole.ADMIN) as operator:
            assert operator.ask("status")["replica"] == 1
        lines = drained(reading).splitlines()
        process.send_signal(signal.SIGTERM)
        assert process.wait(TIMEOUT_S) == 0
        lines += drained(reading).splitlines()
    assert "replica 1 of the group" in lines[0]
    assert "stopped" in lines[-1]
    assert not as_json or json.loads(lines[-1])["level"] == "info"


def test_partially_written_log_line_is_completed_in_order() -> None:
    """A full pipe accepts only part of a line."""
    reading, writing = os.pipe()
    try:
        room = fcntl.fcntl(writing, fcntl.F_SETPIPE_SZ, 4096)
        writer = LineWriter(writing, "utf-8")
        assert writer.write("x" * room + "y\n")
        assert writer.write("and another\n")
        assert os.read(reading, room) == b"x" * room
        until(lambda: not writer._waiting)
        assert os.read(reading, room) == b"y\nand another\n"
    finally:
        os.close(reading)
        os.close(writing)


def test_log_reports_number_of_dropped_lines() -> None:
    reading, writing = os.pipe()
    try:
        fcntl.fcntl(writing, fcntl.F_SETPIPE_SZ, 4096)
        writer = LineWriter(writing, "utf-8")
        handler = _Handler(writer)
        for number in range(WAITING_MAX + 7):
            handler.emit(log.makeRecord(log.name, logging.INFO, "", 0, "%s", (f"{number} " + "x" * 4096,), None))
        came = ""
        while writer._waiting:
            if select.select([reading], [], [], 0.01)[0]:  # the last line may have been written already
                came += os.read(reading, 65536).decode()
        handler.emit(log.makeRecord(log.name, logging.INFO, "", 0, "the next", (), None))
        while not came.endswith("the next\n"):
            came += os.read(reading, 65536).decode()
        *lines, note, _ = came.splitlines()
        assert [line.split()[0] for line in lines] == [str(number) for number in range(WAITING_MAX)]
        assert note == "7 lines were left out, since the output was not being read"
    finally:
        os.close(reading)
        os.close(writing)


def test_unread_terminal_does_not_block_log_writer() -> None:
    """A terminal reports that it is writable if there is any room, and then blocks on the rest of a line."""
    master, terminal = os.openpty()
    writer, line = LineWriter(terminal, "utf-8"), "x" * 300 + "\n"
    try:

        def fill() -> None:
            while writer.write(line):
                pass

        filling = threading.Thread(target=fill, daemon=True)
        filling.start()
        filling.join(TIMEOUT_S)
        assert not filling.is_alive()
        until(lambda: os.read(master, 65536) and writer.write("read again\n"))
    finally:
        os.close(master)
        until(
            lambda: not writer._waiting
        )  # otherwise its thread would write the rest to the next owner of that descriptor
        os.close(terminal)


def test_startup_error_exits_despite_blocked_stderr(stuck: tuple[int, int]) -> None:
    words = [sys.executable, "-m", "replicas.cli", "--listen", "0.0.0.0:0"]
    with subprocess.Popen(words, cwd=ROOT, env={**os.environ, "PYTHONPATH": str(ROOT)}, stderr=stuck[1]) as process:
        try:
            assert process.wait(TIMEOUT_S) == 2
        finally:
            process.kill()


def listens(path: Path) -> bool:
    """Whether the socket accepts connections. Its file exists earlier than that."""
    with socket.socket(socket.AF_UNIX) as client:
        return client.connect_ex(str(path)) == 0


def test_closed_standard_descriptors_are_opened_on_devnull(tmp_path: Path) -> None:
    """The interpreter and the C library write errors to descriptor 2, whichever file that is."""
    shell = 'exec 0<&- 1<&- 2<&-; exec "$0" -m replicas.cli --listen "unix:$1" --data-dir "$2"'
    tmp_path.chmod(0o700)
    address = tmp_path / "socket"
    words = ["/bin/sh", "-c", shell, sys.executable, str(address), str(tmp_path / "data")]
    with subprocess.Popen(words, cwd=ROOT, env={**os.environ, "PYTHONPATH": str(ROOT)}) as process:
        try:
            until(lambda: listens(address))
            with Raw(f"unix:{address}", None, ConnectorRole.ADMIN) as operator:
                assert operator.ask("status")["replica"] == 1
            for number in range(3):
                assert Path(f"/proc/{process.pid}/fd/{number}").readlink() == Path(os.devnull)
            process.send_signal(signal.SIGTERM)
            assert process.wait(TIMEOUT_S) == 0
        finally:
            process.kill()


@pytest.mark.parametrize(
    ("place", "options", "code"),
    [("lifecycle.open_storage", "--memory", 0), ("offline.read_directory", "--check .", 130)],
)
def test_server_sigint_exits_without_traceback(place: str, options: str, code: int) -> None:
    """Reading a large data directory takes long enough for a user to press Ctrl-C."""
    program = (
        "import signal, sys; from replicas import cli;"
        "from replicas import lifecycle; from replicas.recovery import commands as offline;"
        f"{place} = lambda *_, **__: signal.raise_signal(signal.SIGINT);"
        f"sys.exit(cli.main({options.split()}))"
    )
    result = subprocess.run(
        [sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
    )
    assert (result.returncode, result.stderr) == (code, "dthreading-server: interrupted\n")


def test_status_command_sigint_exits_without_traceback() -> None:
    program = (
        "import signal, sys; from dthreading.commands import cli; from dthreading.commands.show import status;"
        "status.ask_all = lambda *_: signal.raise_signal(signal.SIGINT); sys.exit(cli.main(['status']))"
    )
    result = subprocess.run(
        [sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
    )
    assert (result.returncode, result.stderr) == (130, "dthreading: interrupted\n")


# --- output that cannot be written


@pytest.fixture(scope="module")
def group() -> Iterator[Cluster]:
    with Cluster(1) as cluster:
        yield cluster


def asked(cluster: Cluster, *command: str, output: str) -> subprocess.CompletedProcess[str]:
    """Runs `dthreading ... > output` in a shell."""
    words = [sys.executable, "-m", "dthreading.commands", *command]
    with Path(output).open("w") as file:
        return subprocess.run(
            words,
            cwd=ROOT,
            env=cluster.client_environment(),
            stdout=file,
            stderr=subprocess.PIPE,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )


@pytest.mark.parametrize(
    ("command", "unbuffered"),
    [("status", ""), ("status", "1"), ("locks --json", ""), ("members list", ""), ("members transfer-leader 1", "")],
)
def test_command_output_write_error_is_one_line(group: Cluster, command: str, unbuffered: str) -> None:
    group.terms.environment["PYTHONUNBUFFERED"] = unbuffered
    result = asked(group, *command.split(), output="/dev/full")
    assert result.stderr == "dthreading: the answer cannot be written: No space left on device\n"
    assert result.returncode == 1


def test_status_command_succeeds_with_closed_stdout(group: Cluster) -> None:
    words = ["/bin/sh", "-c", 'exec "$0" -m dthreading.commands status >&-', sys.executable]
    result = subprocess.run(
        words,
        cwd=ROOT,
        env=group.client_environment(),
        stderr=subprocess.PIPE,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )
    assert (result.returncode, result.stderr) == (0, "")


def test_check_output_write_error_is_one_line(tmp_path: Path) -> None:
    with Cluster(1, directory=tmp_path / "group") as cluster:
        (node,) = cluster.nodes
        node.kill()
        words = [sys.executable, "-m", "replicas.cli", "--check", str(node.data)]
        environment = {**cluster.terms.environment, "PYTHONUNBUFFERED": ""}
        for output, why in (("/dev/full", "No space left on device"), ("", "Broken pipe")):
            reading, writing = os.pipe()
            os.close(reading)
            with Path(output).open("w") if output else os.fdopen(writing, "w") as file:
                result = subprocess.run(
                    words, cwd=ROOT, env=environment, stdout=file, stderr=subprocess.PIPE, text=True, check=False
                )
            assert result.stderr == f"dthreading-server: what was found cannot be written: {why}\n"
            assert result.returncode == 1
            with contextlib.suppress(OSError):
                os.close(writing)


def test_recover_unsafe_with_closed_stdin_does_nothing(tmp_path: Path) -> None:
    """A script may run the command without a standard input."""
    with Cluster(1, directory=tmp_path / "group") as cluster:
        (node,) = cluster.nodes
        node.kill()
        shell = 'exec "$0" -m replicas.cli --recover-unsafe "$1" --data-dir "$2" <&-'
        words = ["/bin/sh", "-c", shell, sys.executable, str(node.data), str(tmp_path / "new")]
        result = subprocess.run(
            words,
            cwd=ROOT,
            env=cluster.terms.environment,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )
    assert (result.returncode, result.stderr) == (2, "dthreading-server: nothing was done\n")
    assert not (tmp_path / "new").exists()


def test_offline_commands_leave_foreign_directory_untouched(tmp_path: Path) -> None:
    """Not even a lock file is left behind."""
    for files in ((), ("thesis.tex",)):
        for name in files:
            (tmp_path / name).write_text("precious")
        for options in (("--check", str(tmp_path)), ("--recover-unsafe", str(tmp_path), "--data-dir", "/new", "--yes")):
            result = serve(*options)
            assert result.returncode == 2
            assert result.stdout == ""
            assert f"{tmp_path} is not a replica's data directory" in result.stderr
            assert sorted(path.name for path in tmp_path.iterdir()) == sorted(files)


@pytest.mark.parametrize("option", ["check", "data-dir", "secret-file", "recover-unsafe", "config"])
def test_empty_path_option_is_refused(option: str, tmp_path: Path) -> None:
    """Regression: `--check "$DIRECTORY"` with an unset variable started a replica."""
    more = ["--data-dir", str(tmp_path / "d")] if option not in {"data-dir", "check"} else []
    result = serve(*more, f"--{option}", "", "--listen", f"unix:{tmp_path}/s", folder=tmp_path)
    assert result.returncode == 2
    assert f"--{option} is empty" in result.stderr
