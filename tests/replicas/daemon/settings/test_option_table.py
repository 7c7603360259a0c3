# SPDX-License-Identifier: Apache-2.0
"""Reading options from a TOML file, and converting their values."""

from pathlib import Path

import pytest

from dthreading.wire.auth.keys import default_secret_path
from replicas.daemon.settings.address import BadOptions
from replicas.daemon.settings.option_table import OPTIONS, OptionType, parser
from replicas.daemon.settings.option_values import OptionValues
from replicas.daemon.settings.options import default_data_dir, parse


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("listen = 3", "must be a string"),
        ("linger = 'soon'", "must be a number"),
        ("memory = 2", "must be true or false"),
        ("heartbeat-ms = 1.5", "must be a whole number"),
        ("cluster = [1]", "must be a string"),
        ("lisen = 'x'", "unknown key 'lisen'"),
        ("config = 'x'", "unknown key 'config'"),
        ("= 3", "not a TOML file"),
    ],
)
def test_config_file_errors_include_file_name(tmp_path: Path, text: str, message: str) -> None:
    file = tmp_path / "replica.toml"
    file.write_text(text)
    with pytest.raises(BadOptions) as refusal:
        parse(["--config", str(file)], {})
    assert message in str(refusal.value)
    assert str(file) in str(refusal.value)


def test_config_file_with_byte_order_mark_is_accepted(tmp_path: Path) -> None:
    file = tmp_path / "replica.toml"
    file.write_bytes("\ufefflinger = 3.0\r\n".encode())
    assert parse(["--config", str(file)], {}).linger_s == 3


@pytest.mark.parametrize(("encoding", "message"), [("utf-16", r"UTF-8 \(line 1\)"), ("latin-1", r"UTF-8 \(line 2\)")])
def test_config_file_in_other_encoding_is_refused(tmp_path: Path, encoding: str, message: str) -> None:
    file = tmp_path / "replica.toml"
    file.write_text("linger = 3.0\n# für alle\n", encoding=encoding)
    with pytest.raises(BadOptions, match=message):
        parse(["--config", str(file)], {})


@pytest.mark.parametrize(
    ("kind", "given", "expected"),
    [
        (OptionType.LIST, ["a:1", "b:1"], "a:1,b:1"),
        (OptionType.FLAG, "false", False),
        (OptionType.WHOLE, "12", 12),
        (OptionType.SECONDS, 3, 3.0),
        (OptionType.MILLISECONDS, "250", 250),
        (OptionType.MILLISECONDS, "1.5s", 1500),
    ],
)
def test_value_is_converted_to_its_kind(kind: OptionType, given: object, expected: object) -> None:
    value = kind.check("--option", given)
    assert (value, type(value)) == (expected, type(expected))


def test_option_values_declares_every_option() -> None:
    assert set(OptionValues.__annotations__) == {option.key for option in OPTIONS} - {"config"}


def test_option_that_is_not_given_is_none_so_that_file_applies() -> None:
    given = vars(parser().parse_args(["--log-json"]))
    assert [option.name for option in OPTIONS if given[option.key] is not None] == ["log-json"]


def test_help_shows_default_paths_under_their_headings(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "200")
    monkeypatch.delenv("XDG_CONFIG_HOME", raising=False)
    sections = {text.partition(":")[0]: text for text in parser().format_help().split("\n\n")}
    for heading, path in ("storage", default_data_dir({})), ("security", Path(default_secret_path())):
        assert f"(default ~/{path.relative_to(Path.home()).as_posix()})" in sections[heading]
