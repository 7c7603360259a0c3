# SPDX-License-Identifier: Apache-2.0
"""Reading a TOML file of settings."""

import os

import pytest

from dthreading._system.config_files import FILE_BYTES_MAX, folder_of, read_settings

KNOWN = {"lease", "secret-file"}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_keys_are_normalized_and_values_keep_their_types(tmp_path, encoding):
    path = tmp_path / "client.toml"
    path.write_text('Lease = 5\r\nSECRET_FILE = "/ä"\r\n', encoding=encoding)
    assert read_settings(str(path), KNOWN) == {"lease": 5, "secret-file": "/ä"}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("lease: 5", "is not a TOML file"),
        ("lease =\xa05", "is not a TOML file: Invalid value (at line 1, column 8)"),
        ("leese = 5", "has an unknown key 'leese'; known are lease, secret-file"),
        ("[client]\nlease = 5", "has a table [client], and takes none"),
        ('secret-file = "a"\nsecret_file = "b"', "has the key 'secret-file' twice"),
        pytest.param("#" * (FILE_BYTES_MAX + 1), "is too large", id="too large"),
    ],
)
def test_invalid_file_raises_error_that_names_it(tmp_path, text, message):
    path = tmp_path / "client.toml"
    path.write_text(text, encoding="utf-8")
    with pytest.raises(ValueError) as raised:
        read_settings(str(path), KNOWN)
    assert str(raised.value).startswith(f"{path} {message}")


def test_missing_file_raises_value_error(tmp_path):
    with pytest.raises(ValueError, match=r"cannot read the configuration .*none: No such file"):
        read_settings(str(tmp_path / "none"), KNOWN)


def test_folder_of_stream_is_working_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert folder_of("/etc/shop/client.toml") == "/etc/shop"
    assert folder_of("/dev/stdin") == folder_of("/dev/fd/63") == str(tmp_path)


@pytest.mark.parametrize(
    ("file_mode", "folder_mode", "advice"),
    [(0o644, 0o755, []), (0o644, 0o1777, []), (0o646, 0o755, ["it"]), (0o644, 0o777, ["its folder"])],
)
def test_file_that_others_may_change_is_warned_of_once(tmp_path, caplog, file_mode, folder_mode, advice):
    path = tmp_path / "client.toml"
    path.write_text("lease = 5")
    path.chmod(file_mode)
    tmp_path.chmod(folder_mode)
    assert read_settings(str(path), KNOWN) == read_settings(str(path), KNOWN) == {"lease": 5}
    assert read_settings(os.devnull, KNOWN) == {}
    assert caplog.messages == [
        f"other users may change the settings in {path}: run chmod go-w on {it}" for it in advice
    ]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file to any group")
@pytest.mark.parametrize(("group", "warnings"), [(0, 0), (12345, 1)])
def test_group_may_write_only_if_it_is_the_owners_own(tmp_path, caplog, group, warnings):
    path = tmp_path / "client.toml"
    path.touch()
    os.chown(path, 0, group)
    path.chmod(0o664)
    read_settings(str(path), KNOWN)
    assert len(caplog.messages) == warnings


@pytest.mark.parametrize(
    "line", [f"secret-file = {'ab' * 32}", "password = hidden", "database = postgresql://ada:hidden@db/locks"]
)
def test_error_shows_no_value_that_may_be_secret(tmp_path, line):
    path = tmp_path / "client.toml"
    path.write_text(line)
    with pytest.raises(ValueError, match=r"is not a TOML file: Invalid value \(at line 1, column \d+\)$"):
        read_settings(str(path), {*KNOWN, "database"})


@pytest.mark.parametrize(("encoding", "line"), [("utf-16", 1), ("cp1252", 2)])
def test_file_in_other_encoding_is_refused_with_its_line(tmp_path, encoding, line):
    path = tmp_path / "client.toml"
    path.write_text('lease = 5\r\nsecret-file = "/ä"\r\n', encoding=encoding)
    with pytest.raises(ValueError) as raised:
        read_settings(str(path), KNOWN)
    assert str(raised.value) == f"{path} is not saved in UTF-8 (line {line}): save it as that"
