# SPDX-License-Identifier: Apache-2.0
"""Parsing the hosts file. An invalid file is refused with one line before any host is contacted."""

import re
from pathlib import Path

import pytest

from replicas.daemon.settings.address import BadOptions
from replicas.installing.remote.hosts_file import Plan, read_plan

PAGE = (Path(__file__).resolve().parents[4] / "docs" / "ssh.md").read_text(encoding="utf-8")
ONE = '[one]\nssh = "10.0.0.1"\n'


def plan_of(text: str, folder: Path) -> Plan:
    (folder / "hosts.toml").write_bytes(text.encode())
    return read_plan(str(folder / "hosts.toml"))


def test_documented_example_parses_with_bom_and_crlf(tmp_path: Path) -> None:
    (text,) = re.findall(r"```toml\n(.*?)```", PAGE, re.DOTALL)
    plan = plan_of("\ufeff" + text.replace("\n", "\r\n"), tmp_path)
    assert plan.replicas == 3
    assert [(host.ssh, host.address, host.options["zone"]) for host in plan.hosts] == [
        (("me@one.example.org",), "10.0.0.1:7450", "a"),
        (("-p", "2222", "me@two.example.org"), "10.0.0.2:7450", "b"),
        (("three.example.org",), "three.example.org:7450", "c"),
    ]


def test_top_level_settings_are_defaults_for_hosts(tmp_path: Path) -> None:
    above = 'linger = 20\nsecret-file = "s"\nenvironment = {A = "all", B = "all"}\n'
    plan = plan_of(f'{above}{ONE}[two]\nssh = "me@10.0.0.2"\nlinger = 30\nenvironment = {{B = "own"}}', tmp_path)
    assert [host.options["linger"] for host in plan.hosts] == [20, 30]
    assert [host.environment for host in plan.hosts] == [{"A": "all", "B": "all"}, {"A": "all", "B": "own"}]
    assert (plan.replicas, plan.secret_file) == (1, tmp_path / "s")


def test_keys_may_have_any_letter_case(tmp_path: Path) -> None:
    text = 'Secret-File = "s"\nEnvironment = {Ab = "c"}\n[One]\nSSH = "me@one"\nZone = "A"\nENVIRONMENT = {De = "f"}'
    plan = plan_of(text, tmp_path)
    (host,) = plan.hosts
    assert plan.secret_file == tmp_path / "s"
    assert (host.name, host.ssh, host.options["zone"]) == ("One", ("me@one",), "A")
    assert host.environment == {"Ab": "c", "De": "f"}


@pytest.mark.parametrize("table", ["", 'ssh = "me@one"', 'SSH = "me@one"', 'zone = "a"', 'environment = {A = "b"}'])
def test_host_may_be_named_environment_in_another_letter_case(table: str, tmp_path: Path) -> None:
    first, second = plan_of(f"[Environment]\n{table}\n[two]", tmp_path).hosts
    assert (first.name, second.environment) == ("Environment", {})


def test_variables_may_be_named_like_keys_in_upper_case(tmp_path: Path) -> None:
    (host,) = plan_of(f'[Environment]\nZONE = "a"\nZone = "b"\n{ONE}', tmp_path).hosts
    assert host.environment == {"ZONE": "a", "Zone": "b"}


def test_host_ports_include_metrics_and_page(tmp_path: Path) -> None:
    """A port that is taken is then refused before any host is changed."""
    (host,) = plan_of(f'{ONE}metrics = "10.0.0.1:9450"\npage = "10.0.0.1:8450"', tmp_path).hosts
    assert {address.port for address in host.ports} == {7450, 9450, 8450}


@pytest.mark.parametrize(
    ("written", "meant"),
    [("10.0.0.1:1", "10.0.0.1:1"), ("fd00::1", "[fd00::1]:7450"), ("[fd00::1]", "[fd00::1]:7450")],
)
def test_address_port_is_optional(written: str, meant: str, tmp_path: Path) -> None:
    assert plan_of(f'{ONE}address = "{written}"', tmp_path).hosts[0].address == meant


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "names no host"),
        ("[one", "is not a TOML file"),
        ('[one]\nssh =\u00a0"one"', "is not a TOML file: Invalid value"),
        ("[one.example.org]", "a name with dots takes quotes"),
        ('[[hosts]]\nssh = "one"', "each host is a table of its own name"),
        (f"{ONE}replicas = 1", "replicas belongs above the first host"),
        (f'ssh = "one"\n{ONE}', "ssh belongs in the table of a host"),
        (f"replicas = 3\n{ONE}", "from 1 to 1"),
        (f"replicas = true\n{ONE}", "must be a whole number"),
        (f'{ONE}SSH = "two"', "has the key 'ssh' twice, in different spellings"),
        (f'SSH = "one"\n{ONE}', "ssh belongs in the table of a host"),
        (f'{ONE}zoen = "a"', "unknown key 'zoen'"),
        (f'{ONE}data-dir = "/a"', "unknown key 'data-dir'"),
        (f'database = "postgresql://db/locks"\n{ONE}', "dthreading-server install --database URL"),
        (f'{ONE}database = "postgresql://db/locks"', "dthreading-server install --database URL"),
        (f'{ONE}zone = "a "', "blanks around it"),
        (f"{ONE}linger = 0", "out of range"),
        (f'{ONE}address = "0.0.0.0"', "not an address that other hosts can reach"),
        (f'{ONE}address = "10.0.0.1:0"', "not an address that other hosts can reach"),
        (f'{ONE}folder = "$HOME/a"', "has a character"),
        (f'{ONE}environment = {{"A B" = "c"}}', "must be a table of strings"),
        (f'{ONE}environment = {{PYTHONPATH = "c"}}', "`modules` copies"),
        ('[one]\nssh = "ssh one"', "without the command"),
        ('[one]\nssh = "\'one"', "No closing quotation"),
        ('[one]\nssh = "one -p 2222"', "ends with the host"),
        ('[one]\nssh = "me@one:2222"', "ends with the host"),
        (f'{ONE}[two]\nssh = "me@10.0.0.1"', "[one] and [two] have the same address"),
        (f'{ONE}[two]\nssh = "10.0.0.1"\naddress = "10.0.0.2"', "[one] and [two] have the same folder"),
        (f'{ONE}[two]\naddress = "localhost"', "where the other hosts cannot reach it"),
    ],
)
def test_invalid_plan_raises_bad_options(text: str, message: str, tmp_path: Path) -> None:
    with pytest.raises(BadOptions, match=re.escape(message)):
        plan_of(text, tmp_path)
