# SPDX-License-Identifier: Apache-2.0
"""`openreplica`, typed as in ConCoord's README, with nodes that have sshd and a bare Python."""

import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from concoord import openreplica

from replicas.installing.remote.hosts_file import Plan, read_plan
from tests.ssh_hosts import new_simulation

COUNTER = "concoord.object.counter.Counter"

TEN = """
class TenCounter:
    def __init__(self, value=0):
        self.value = value

    def increment(self):
        self.value += 10
        return self.value
"""

CLIENT = "from tencounterproxy import TenCounter; print(TenCounter('{}').increment())"
DIG = """
import contextlib, dns.exception, dns.message, dns.query
question = dns.message.make_query("_concoord._tcp.counterdomain.com", "SRV")
records = ()
while len(records) < 2:
    with contextlib.suppress(dns.exception.Timeout, IndexError):  # its name server is starting
        records = dns.query.udp(question, "10.77.0.2", 1).answer[0]
print(sorted(record.port for record in records))
"""


@pytest.mark.deep
def test_user_class_is_deployed_to_empty_nodes(installed: dict[str, str]) -> None:
    with new_simulation() as simulation:
        simulation.add("one", "two")
        simulation.environment["PATH"] += f":{installed['PATH']}"
        simulation.environment["PYTHONPATH"] += f":{installed['PYTHONPATH']}"
        (simulation.folder / ".ssh").mkdir()
        (simulation.folder / "user").rename(simulation.folder / ".ssh/concoord.pem")
        (simulation.folder / "tencounter.py").write_text(TEN)

        def type_(line: str, code: int = 0) -> str:
            return simulation.type(*line.split(), code=code)

        assert type_("openreplica addsshkey concoord.pem") == "Adding SSHKEY to CONFIG: concoord.pem\n"
        assert type_("openreplica addusername root") == "Adding USERNAME to CONFIG: root\n"
        assert type_("openreplica addnode 10.77.0.1").startswith("Adding NODE to CONFIG: 10.77.0.1\n")
        simulation.switch_off("two")
        assert "Cannot connect to node" in type_("openreplica addnode 10.77.0.2", code=2)
        simulation.boot("two")
        type_("openreplica addnode 10.77.0.2")
        type_("openreplica setup 10.77.0.1")
        assert [*simulation.home("one").glob(".local/share/dthreading/*/lib/*/concoord/object/counter.py")]

        type_("concoord object -o tencounter.TenCounter -t sesame")
        type_("openreplica replica -o tencounter.TenCounter -a 10.77.0.1 -p 14000")
        assert simulation.type(sys.executable, "-c", CLIENT.format("10.77.0.1:14000")) == "10\n"
        type_("openreplica nameserver -o tencounter.TenCounter -b 10.77.0.1:14000 -p 14001 -n counterdomain.com")
        assert simulation.type(sys.executable, "-c", CLIENT.format("10.77.0.2:14001")) == "20\n"
        assert simulation.type(sys.executable, "-c", DIG) == "[14000, 14001]\n"
        file = type_("openreplica config").rpartition("GROUP: ")[2].strip()
        assert "Nothing was changed." in simulation.type("dthreading", "up", file)


class Typist:
    """Runs an `openreplica` whose `dthreading up` only reads its file and exits with `code`."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, folder: Path) -> None:
        self.plans: list[Plan] = []
        self.code = 0
        self._set: Callable[..., None] = monkeypatch.setattr
        monkeypatch.setenv("XDG_CONFIG_HOME", str(folder))
        monkeypatch.setattr(openreplica, "_up", self._up)
        for node in ("10.0.0.1", "10.0.0.2"):
            self(f"addnode {node}")

    def __call__(self, line: str) -> int:
        self._set(sys, "argv", ["openreplica", *line.split()])
        return openreplica.main()

    def _up(self, path: Path, *_: str) -> int:
        self.plans.append(read_plan(str(path)))
        return self.code

    @property
    def hosts(self) -> list[tuple[str, str]]:
        return [(host.ssh[-1], host.address) for host in self.plans[-1].hosts]


@pytest.fixture
def typist(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Typist:
    return Typist(monkeypatch, tmp_path)


def test_loopback_replicas_share_node_and_bootstrap_starts_group(typist: Typist) -> None:
    assert typist(f"replica -o {COUNTER} -a 127.0.0.1 -p 14000") == 0
    assert typist(f"replica -o {COUNTER} -b 127.0.0.1:14000 -a 127.0.0.1 -p 14001") == 0
    assert typist.hosts == [("10.0.0.1", "127.0.0.1:14000"), ("10.0.0.1", "127.0.0.1:14001")]
    assert typist.plans[-1].replicas == 2
    assert typist(f"replica -o {COUNTER}") == 0
    assert typist.hosts == [("10.0.0.2", "10.0.0.2:14000")]


def test_node_that_fails_its_check_is_not_added(typist: Typist) -> None:
    typist.code = 1
    assert typist("addnode 10.0.0.3") == typist("addnode 10.0.0.2") == 1
    typist.code = 0
    chosen = []
    for _ in range(3):
        typist(f"replica -o {COUNTER}")
        chosen += [node for node, _ in typist.hosts]
    assert chosen == ["10.0.0.1", "10.0.0.2", "10.0.0.1"]


@pytest.mark.parametrize("code", [1, 2], ids=["failed", "refused"])
def test_replica_that_has_not_joined_is_not_recorded(typist: Typist, code: int) -> None:
    typist(f"replica -o {COUNTER} -n example.org")
    typist.code = code
    assert typist(f"replica -o {COUNTER} -b example.org -p 1") == code
    typist.code = 0
    typist(f"replica -o {COUNTER} -b example.org")
    assert [address for _, address in typist.hosts] == ["10.0.0.1:14000", "10.0.0.2:14000"]


def test_config_prints_path_of_editable_node_file(typist: Typist, capsys: pytest.CaptureFixture[str]) -> None:
    typist("config")
    path = Path(capsys.readouterr().out.rpartition("FILE: ")[2].splitlines()[0])
    path.write_text(path.read_text().replace('"10.0.0.1" = {}, ', ""))
    assert typist(f"replica -o {COUNTER}") == 0
    assert typist.hosts == [("10.0.0.2", "10.0.0.2:14000")]


def test_route53_credentials_reach_replica_and_are_not_printed(
    typist: Typist, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert typist("route53 10.0.0.1 the-id the-key") == 0
    assert typist(f"replica -o {COUNTER} -n example.org -r") == 0
    (host,) = typist.plans[-1].hosts
    assert (host.options["route53"], host.environment["AWS_SECRET_ACCESS_KEY"]) == ("example.org", "the-key")
    typist("config")
    assert "the-key" not in capsys.readouterr().out
    assert {path.stat().st_mode & 0o777 for path in tmp_path.glob("concoord/openreplica/*")} == {0o600}


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("addsshkey no-such-key.pem", "there is no file"),
        ("setup 10.0.0.3", "is no node"),
        (f"replica -o {COUNTER} -a 10.0.0.3", "is no node"),
        (f"replica -o {COUNTER} -b 10.0.0.2:1", "has started no replica at"),
        (f"replica -o {COUNTER} -r", "name it with -n"),
        (f"replica -o {COUNTER} -l 10.0.0.9:12000", "-l is not offered"),
        ("replica -o concoord.object.lock.Lock -b 10.0.0.1:14000", f"keep a {COUNTER}"),
    ],
)
def test_invalid_command_prints_error_message(
    line: str, message: str, typist: Typist, capsys: pytest.CaptureFixture[str]
) -> None:
    typist(f"replica -o {COUNTER}")
    assert typist(line) == 2
    assert message in capsys.readouterr().err
