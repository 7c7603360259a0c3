# SPDX-License-Identifier: Apache-2.0
"""The command `openreplica`: it keeps the nodes, writes a file of hosts for each group, and runs `dthreading up`."""

import argparse
import getpass
import itertools
import json
import shlex
import subprocess
import sys
import tempfile
import tomllib
from collections import Counter
from pathlib import Path
from typing import Any, Final

from concoord import classes, proxygenerator, replica, route53
from concoord.clientproxy import digest_of
from concoord.hosted import CLASS_VARIABLE, TOKEN_VARIABLE

LOOPBACK: Final = ("127.", "localhost", "::1")

REFUSED: Final = 2
"""The exit code of `dthreading up` when it has changed no host."""

Table = dict[str, Any]


def parser() -> argparse.ArgumentParser:
    """Returns the parser for the commands and their options."""
    whole = argparse.ArgumentParser(prog="openreplica", epilog="The manual: `dthreading docs concoord`.")
    commands = whole.add_subparsers(required=True, metavar="COMMAND")
    for name, run, word, about in (
        ("config", _print_config, "", "print the configuration, and the files of the groups"),
        ("addsshkey", _add_key, "FILE", "log in with this key, which is here or in ~/.ssh"),
        ("addusername", _add_username, "NAME", "log in as this user"),
        ("addnode", _add_node, "NODE", "add a node, and check it"),
        ("setup", _set_up, "NODE", "copy ConCoord to a node"),
        ("route53", _add_credentials, "NODE", "keep the credentials of AWS for this node's replicas with -r"),
    ):
        command = commands.add_parser(name, help=about)
        command.set_defaults(run=run)
        if word:
            command.add_argument("word", metavar=word)
    for variable in route53.VARIABLES.values():
        command.add_argument(variable, nargs="?", help="(default: it is asked for)")
    for name in ("replica", "nameserver"):
        add = (command := commands.add_parser(name, help=f"start a {name} on a node")).add_argument
        command.set_defaults(run=_start)
        add("-a", "--addr", help="a node, or a loopback address on one (default: the node with the fewest replicas)")
        add("-p", "--port", type=int, help="its port (default: the first from 14000 on that no replica has)")
        add("-b", "--boot", dest="bootstrap", help="join the group of this HOST:PORT or domain name")
        add("-o", "--objectname", required=True, help="module.Class, which PYTHONPATH leads to here")
        add("-l", "--logger", help="not offered: the log stays on the node")
        add("-n", "--domainname", dest="domain", required=name == "nameserver", help="answer DNS for this name")
        add("-r", "--route53", action="store_true", help="keep the records of -n in its hosted zone at Amazon instead")
        add("-w", "--writetodisk", action="store_true", help="the state is kept on disk in any case")
        add("-d", "--debug", action="store_true", help="log more")
    return whole


def main() -> int:
    chosen = parser().parse_args(sys.argv[1:] or ["--help"])
    try:
        return int(chosen.run(chosen, _read(_folder() / "config")) or 0)
    except (ValueError, OSError, EOFError) as error:
        print(f"openreplica: {error}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return 130


def _print_config(_: argparse.Namespace, config: Table) -> None:
    print(f"FILE: {_folder() / 'config'}")
    print(f"SSHKEY: {config.get('sshkey', '')}\nUSERNAME: {config.get('username', '')}")
    for node in _nodes(config):
        print(f"NODE: {node}{' (with credentials of AWS)' if config['nodes'][node] else ''}")
    for path in _groups():
        print(f"GROUP: {path}")


def _add_key(chosen: argparse.Namespace, config: Table) -> None:
    key = next(filter(Path.is_file, (Path(chosen.word).absolute(), Path.home() / ".ssh" / chosen.word)), None)
    if key is None:
        raise ValueError(f"there is no file {chosen.word}, neither here nor in ~/.ssh")
    print(f"Adding SSHKEY to CONFIG: {chosen.word}")
    _write(_folder() / "config", config | {"sshkey": str(key)})


def _add_username(chosen: argparse.Namespace, config: Table) -> None:
    print(f"Adding USERNAME to CONFIG: {chosen.word}")
    _write(_folder() / "config", config | {"username": chosen.word})


def _add_node(chosen: argparse.Namespace, config: Table) -> int:
    print(f"Adding NODE to CONFIG: {chosen.word}", flush=True)
    if code := _on_node(chosen.word, config, "check"):
        print("Cannot connect to node, or cannot use it: check if it is up and running, and has what is said above.")
        print(f"CONFIG is unchanged: repeat `openreplica addnode {chosen.word}` when that is fixed.")
        return code
    nodes = _nodes(config)
    nodes.setdefault(chosen.word, {})
    _write(_folder() / "config", config | {"nodes": nodes})
    return 0


def _set_up(chosen: argparse.Namespace, config: Table) -> int:
    return _on_node(_known(chosen.word, config), config, "prepare")


def _add_credentials(chosen: argparse.Namespace, config: Table) -> None:
    node = _known(chosen.word, config)
    variables = {name: vars(chosen)[name] or getpass.getpass(f"{name}: ") for name in route53.VARIABLES.values()}
    _write(_folder() / "config", config | {"nodes": _nodes(config) | {node: variables}})
    print(f"Replicas that are started on {node} with -r get these credentials.")


def _start(chosen: argparse.Namespace, config: Table) -> int:
    """Adds a host, named after its node and port, to the file of its group."""
    token = proxygenerator.token_of(classes.load(chosen.objectname))
    if chosen.logger:
        raise ValueError("-l is not offered: `dthreading up FILE logs` shows the log, `openreplica config` the FILE")
    if chosen.route53 and not chosen.domain:
        raise ValueError("-r keeps the records of a domain at Amazon: name it with -n")
    groups = {path: _read(path) for path in _groups()}
    path = _group_of(chosen.bootstrap, groups) if chosen.bootstrap else None
    taken = {name: file for file, group in groups.items() for name in _hosts(group)}
    node = _node_for(chosen.addr, config, list(taken), list(_hosts(groups[path])) if path else [])
    port = chosen.port or next(port for port in itertools.count(replica.PORTS[0]) if f"{node}:{port}" not in taken)
    name = f"{node}:{port}"
    if path and taken.get(name, path) != path:
        raise ValueError(f"{name} is a replica of another group, that of {taken[name]}")
    path = path or taken.get(name) or _folder() / f"{node}-{port}.toml"
    environment = {CLASS_VARIABLE: chosen.objectname, TOKEN_VARIABLE: digest_of(token)}
    modules = sorted({"concoord", chosen.objectname.partition(".")[0]})
    group: Table = groups.get(path, {"modules": modules, "environment": environment})
    if (served := group["environment"][CLASS_VARIABLE]) != chosen.objectname:
        raise ValueError(f"the replicas of {path} keep a {served}, not a {chosen.objectname}")
    host = _host(node, chosen.addr or node, port, config)
    host |= {"log-level": "debug"} if chosen.debug else {}
    host |= {"domain": chosen.domain} if chosen.domain else {}
    host |= {"route53": chosen.domain, "environment": _nodes(config)[node]} if chosen.route53 else {}
    group = group | {name: host}
    _write(path, group | {"replicas": len(_hosts(group))})
    code = _up(path)
    if code and path in groups:  # or each later command for this group would try that host again
        _write(path, groups[path])
    elif code == REFUSED:
        path.unlink()
    return code or _up(path, "run", "objects", "add", "concoord.hosted:Hosted")


def _group_of(bootstrap: str, groups: dict[Path, Table]) -> Path:
    for path, group in groups.items():
        if any(bootstrap in {host["address"], host.get("domain")} for host in _hosts(group).values()):
            return path
    raise ValueError(f"openreplica has started no replica at {bootstrap}")


def _node_for(address: str | None, config: Table, taken: list[str], members: list[str]) -> str:
    if address and not address.startswith(LOOPBACK):
        return _known(address, config)
    if not _nodes(config):
        raise ValueError("there is no node yet: `openreplica addnode` adds one")
    if address:  # only replicas of the same node can reach it
        return members[0].rpartition(":")[0] if members else next(iter(_nodes(config)))
    ours, all_ = (Counter(name.rpartition(":")[0] for name in names) for names in (members, taken))
    return min(_nodes(config), key=lambda node: (ours[node], all_[node]))


def _known(node: str, config: Table) -> str:
    if node not in _nodes(config):
        raise ValueError(f"{node} is no node: `openreplica addnode {node}` adds it")
    return node


def _nodes(config: Table) -> dict[str, dict[str, str]]:
    """Returns the nodes, each with its AWS credentials."""
    return dict(config.get("nodes", {}))


def _hosts(group: Table) -> dict[str, Table]:
    return {name: table for name, table in group.items() if isinstance(table, dict) and name != "environment"}


def _host(node: str, address: str, port: int, config: Table) -> Table:
    login = [
        word for flag, key in (("-i", "sshkey"), ("-l", "username")) if key in config for word in (flag, config[key])
    ]
    return {
        "ssh": shlex.join([*login, node]),
        "address": f"[{address}]:{port}" if ":" in address else f"{address}:{port}",
    }


def _on_node(node: str, config: Table, verb: str) -> int:
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "hosts.toml")
        _write(path, {"modules": ["concoord"], node: _host(node, node, replica.PORTS[0], config)})
        return _up(path, verb)


def _up(path: Path, *words: str) -> int:
    return subprocess.call([*replica.PYTHON, "-m", "dthreading.commands", "up", str(path), *words])


def _folder() -> Path:
    return route53.user_folder("XDG_CONFIG_HOME", ".config") / "openreplica"


def _groups() -> list[Path]:
    return sorted(_folder().glob("*.toml"))


def _read(path: Path) -> Table:
    try:
        return tomllib.loads(path.read_text(encoding="utf-8")) if path.exists() else {}
    except ValueError as error:
        raise ValueError(f"{path} is not a TOML file: {error}") from None


def _write(path: Path, table: Table) -> None:
    """Writes a file that only this user can read."""
    text = "".join(f"{_toml(key)} = {_toml(value)}\n" for key, value in table.items()).encode()
    path.parent.mkdir(0o700, parents=True, exist_ok=True)
    path.touch(0o600)
    path.write_bytes(text)


def _toml(value: object) -> str:
    if isinstance(value, dict):
        return f"{{{', '.join(f'{_toml(key)} = {_toml(inner)}' for key, inner in value.items())}}}"
    return json.dumps(value, ensure_ascii=False)


if __name__ == "__main__":
    sys.exit(main())
