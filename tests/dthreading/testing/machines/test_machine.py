# SPDX-License-Identifier: Apache-2.0
"""Running commands on one machine, and copying files to and from it."""

import socket
import subprocess
from pathlib import Path

import pytest

from dthreading.testing.machines import Machines
from tests.pytest_runs import require_machines


def test_run_waits_for_command_and_raises_on_failure(machines: Machines) -> None:
    web = machines("web")
    assert web.run("cat", input="x" * 200_000).stdout == "x" * 200_000
    failing = ("sh", "-c", "echo $WHY >&2; exit 3")
    with pytest.raises(subprocess.CalledProcessError, match="status 3") as failed:
        web.run(*failing, env={"WHY": "no stock"})
    assert failed.value.stderr == "no stock\n"
    assert web.run(*failing, check=False).returncode == 3
    machines.check()
    machines.timeout = 0.05
    with pytest.raises(TimeoutError, match=r"web.4 has not ended after 0.05 s \(machines.timeout\)"):
        web.run("sleep", "3600")
    with pytest.raises(TimeoutError, match=r"web.5 has not printed 'no' after 0.05 s"):
        web.start("sh", "-c", "while echo yes; do sleep 0.01; done").wait_for("no")


def test_programs_inherit_import_path_of_test(
    machines: Machines, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "site-packages").mkdir()
    (tmp_path / "site-packages" / "shop.py").write_text("print('open')")
    monkeypatch.syspath_prepend(tmp_path / "site-packages")
    monkeypatch.chdir(tmp_path)
    web = machines("web")
    assert web.run("python", "-m", "shop").stdout == web.run("python", "site-packages/shop.py").stdout == "open\n"


def test_put_and_get_copy_files(machines: Machines, tmp_path: Path) -> None:
    one, two = machines("one", "two")
    (tmp_path / "orders").write_text("b\na\n")
    one.put(tmp_path / "orders")
    one.run("sort", "-o", "sorted", "orders")
    assert one.get("sorted", tmp_path).read_text() == "a\nb\n"
    assert not list(two.folder.iterdir())


GREETS = """
import socket, sys
server = socket.create_server((sys.argv[1], 0), family=socket.AF_INET6 if ":" in sys.argv[1] else socket.AF_INET)
print(server.getsockname()[1])
server.accept()[0].send(b"hello")
"""


@pytest.mark.parametrize("address", ["127.0.0.1", "10.77.0.1", "::1"])
def test_forward_reaches_port_of_machine_that_is_cut_off(machines: Machines, address: str) -> None:
    require_machines()
    web, _ = machines("web", "other")
    server = web.start("python", "-c", GREETS, address)
    port = int(server.wait_for(""))
    web.cut()
    assert web.forward(port) == web.forward(port)
    for expected in b"hello", b"":  # the server exits after one connection
        with socket.create_connection(web.forward(port).split(":")) as connection:
            assert connection.recv(5) == expected
        server.check()


@pytest.mark.parametrize("port", [0, 65536, "8000"])
def test_forward_refuses_invalid_port(machines: Machines, port: int) -> None:
    with pytest.raises(ValueError, match="port must be an integer"):
        machines("web").forward(port)
