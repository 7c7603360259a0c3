# SPDX-License-Identifier: Apache-2.0
"""Parsing the server's options and configuration file, and the error messages for invalid ones."""

import pwd
from pathlib import Path

import pytest

from replicas.daemon.settings.address import BadOptions
from replicas.daemon.settings.option_values import PATHS, flag
from replicas.daemon.settings.options import parse
from replicas.daemon.startup.start_mode import load_credentials
from tests.replicas.daemon.settings.example_groups import FAR, THREE


def test_default_is_single_durable_replica_on_loopback(tmp_path: Path) -> None:
    options = parse([], {"XDG_STATE_HOME": str(tmp_path)})
    assert str(options.listen) == "127.0.0.1:7450"
    assert options.listen.is_local
    assert options.cluster == (options.listen,)
    assert options.replica == 1
    assert not options.memory
    assert options.data_dir == tmp_path / "dthreading" / "server"


def test_replica_id_is_position_in_cluster_list() -> None:
    options = parse(["--cluster", THREE, "--listen", "127.0.0.1:7002", "--memory"], {})
    assert options.replica == 2
    assert [str(member) for member in options.cluster] == THREE.split(",")


def test_command_line_overrides_file_and_file_overrides_defaults(tmp_path: Path) -> None:
    file = tmp_path / "replica.toml"
    file.write_text(
        'listen = "127.0.0.1:7003"\ncluster = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"]\n'
        'data-dir = "/somewhere"\nlinger = 3\nlog-json = true\n'
    )
    options = parse(["--config", str(file), "--listen", "127.0.0.1:7001"], {})
    assert options.replica == 1
    assert options.data_dir == Path("/somewhere")
    assert options.linger_s == 3.0
    assert options.log_json


def test_embedded_keeps_socket_and_data_in_its_directory(tmp_path: Path) -> None:
    options = parse(["--embedded", str(tmp_path), "--idle-exit", "1.5"], {})
    assert options.embedded
    assert options.data_dir.parent == tmp_path
    assert Path(options.listen.path).parent == tmp_path
    assert options.idle_exit_s == 1.5


@pytest.mark.parametrize(
    ("argv", "message"),
    [
        (["--listen", "0.0.0.0:7450"], "pass --advertise"),
        (["--listen", "[::]:7450"], "pass --advertise"),
        (["--listen", "0.0.0.0:7450", "--cluster", FAR], "none of the members"),
        (["--cluster", FAR], "none of the members"),
        (["--listen", "0.0.0.0:7450", "--cluster", THREE], "are all this machine's"),
        (["--cluster", FAR.replace("198.51.100.3", "0.0.0.0")], "others cannot connect to it"),
        (["--join", "198.51.100.1:7450", "--listen", "127.0.0.1:7450"], "the group could not reach"),
        (
            ["--advertise", "198.51.100.9:7450", "--cluster", FAR],
            "--advertise 198.51.100.9:7450 is not one of the members",
        ),
        (["--cluster", "127.0.0.1:7450,127.0.0.1:7451"], "1, 3, 5 or 7"),
        (["--cluster", "127.0.0.1:7450,127.0.0.1:7450,127.0.0.1:7451"], "names an address twice"),
        (["--cluster", THREE], "is not one of the members"),
        (["--cluster", THREE.replace("7002", "0"), "--listen", "127.0.0.1:7001"], "needs real ports"),
        (
            ["--cluster", THREE.replace("127.0.0.1:7003", "198.51.100.1:1")],
            "refers to a different replica on each host",
        ),
        (["--memory", "--data-dir", "/x"], "cannot be combined with --data-dir"),
        (["--embedded", "/x", "--memory"], "cannot be combined with --memory"),
        (["--embedded", "/x", "--cluster", THREE], "cannot be combined with --cluster"),
        (["--linger", "0.1"], "out of range"),
        (["--linger", "ten"], "--linger must be a number of seconds"),
        (["--heartbeat-ms", "1"], "too short"),
        (["--election-ms", "200", "--heartbeat-ms", "100"], "at least three times"),
        (["--connections-max", "1"], "too small"),
        (["--log-level", "loud"], "debug, info, warning, error"),
        (["--idle-exit", "0"], "more than 0"),
        (["--datadir", "/x"], "--datadir; did you mean '--data-dir'? `dthreading-server --help`"),
        (["--clutser=a,b,c"], "--clutser; did you mean '--cluster'?"),
        (["--lease", "5"], "unrecognized arguments: --lease 5"),  # only its dashes make it similar to `--yes`
        (["--nonsense"], "--help` lists the options"),
        (["--config", "/does/not/exist.toml"], "No such file"),
        (["--listen-fd", "9999"], "not a bound socket"),
    ],
)
def test_invalid_options_raise_one_line_message(argv: list[str], message: str) -> None:
    with pytest.raises(BadOptions) as refusal:
        parse(argv, {})
    assert message in str(refusal.value)
    assert "\n" not in str(refusal.value)


def test_missing_home_directory_error_names_option_to_set(monkeypatch: pytest.MonkeyPatch) -> None:
    """Some containers run under a user id that has no entry in /etc/passwd."""

    def nobody(number: int) -> None:
        raise KeyError(number)

    monkeypatch.delenv("HOME", raising=False)
    monkeypatch.delenv("XDG_CONFIG_HOME", raising=False)
    monkeypatch.setattr(pwd, "getpwuid", nobody)
    with pytest.raises(BadOptions, match="no home directory: name one with --data-dir"):
        parse([], {})
    with pytest.raises(BadOptions, match="no home directory: name the secret's place with --secret-file"):
        load_credentials(parse(["--data-dir", "/d"], {}))


@pytest.mark.parametrize("key", PATHS)
def test_empty_path_is_refused(key: str) -> None:
    """With an unset variable, `--check "$DIRECTORY"` must not start a replica instead."""
    with pytest.raises(BadOptions, match=f"{flag(key)} is empty"):
        parse([flag(key), ""], {})
