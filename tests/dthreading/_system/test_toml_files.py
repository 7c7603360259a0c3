# SPDX-License-Identifier: Apache-2.0
"""Reading a TOML file of settings."""

import pytest

from dthreading._system.toml_files import FILE_BYTES_MAX, folder_of, read_settings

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
        ("leese = 5", "has an unknown key 'leese'; known are lease, secret-file"),
        ("[client]\nlease = 5", "has a table [client], and takes none"),
        ('secret-file = "a"\nsecret_file = "b"', "has the key 'secret-file' twice"),
        pytest.param("#" * (FILE_BYTES_MAX + 1), "is too large", id="too large"),
    ],
)
def test_invalid_file_raises_error_that_names_it(tmp_path, text, message):
    path = tmp_path / "client.toml"
    path.write_text(text)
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
