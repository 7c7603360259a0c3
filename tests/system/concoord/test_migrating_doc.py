# SPDX-License-Identifier: Apache-2.0
"""The programs of docs/migrating.md print the same output before and after migration."""

import re
import shutil
from pathlib import Path

import pytest

from tests.addresses import reserved
from tests.system.concoord.terminals import Desk

PAGE = (Path(__file__).resolve().parents[3] / "docs" / "migrating.md").read_text(encoding="utf-8")
PROGRAMS = dict(re.findall(r"^## (\S+)\n.*?^```diff\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL))
SAID = {
    "kazoo": "printing",
    "redis-py": "writing the report",
    "filelock": "filling the cache",
    "multiprocessing": "resize",
    "ConCoord": "1",
}
JARS = [Path("/usr/share/java", name) for name in ("slf4j-simple.jar", "zookeeper.jar")]


def without(mark: str, name: str) -> str:
    return "\n".join(line[1:] for line in PROGRAMS[name].splitlines() if not line.startswith(mark))


def serve(name: str, desk: Desk, port: str) -> None:
    match name:
        case "kazoo":
            pytest.importorskip("kazoo")
            if not (shutil.which("java") and all(jar.exists() for jar in JARS)):
                pytest.skip("ZooKeeper is not installed")
            options = f"clientPortAddress=127.0.0.1 clientPort={port} dataDir=data admin.enableServer=false"
            (desk.home / "zoo.cfg").write_text(options.replace(" ", "\n"))
            main = "org.apache.zookeeper.server.ZooKeeperServerMain"
            desk.start(f"java -Xmx128m -cp {':'.join(map(str, JARS))} {main} ./zoo.cfg").expect("checkIntervalMs")
        case "redis-py":
            pytest.importorskip("redis")
            # One binary, which behaves according to its name. Debian's redis-server package would start a service.
            program = shutil.which("redis-server") or shutil.which("redis-check-rdb") or pytest.skip("no Redis")
            (desk.home / "redis-server").symlink_to(program)
            desk.start(f"./redis-server --bind 127.0.0.1 --port {port}").expect("Ready to accept")
        case "ConCoord":
            desk.replica(f"concoord replica -o concoord.object.counter.Counter -a 127.0.0.1 -p {port}")


@pytest.mark.parametrize("name", PROGRAMS)
def test_example_output_before_migration(name: str, desk: Desk) -> None:
    port = desk.enter_context(reserved()).rpartition(":")[2]
    serve(name, desk, port)
    (desk.home / "before.py").write_text(re.sub(r"\b\d{4,5}\b", port, without("+", name)))
    assert SAID[name] in desk.run("python before.py").splitlines()


@pytest.mark.parametrize("name", PROGRAMS)
def test_example_output_after_migration(name: str, desk: Desk) -> None:
    address = desk.variables["DTHREADING_SERVERS"] = desk.enter_context(reserved())
    desk.start(f"python -m replicas.cli --memory --listen {address}").expect("dthreading-server ready")
    (desk.home / "after.py").write_text(without("-", name))
    assert desk.run("python after.py") == SAID[name]
