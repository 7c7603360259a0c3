# SPDX-License-Identifier: Apache-2.0
"""The option `--database`."""

import os
from pathlib import Path

import pytest

from replicas.daemon.settings.options import BadOptions, parse

URL = "postgresql://locks@db.example.org/locks"


@pytest.mark.parametrize(
    "words", ["--cluster a:1", "--join a:1", "--replace 1", "--data-dir d", "--memory", "--check d", "--embedded d"]
)
def test_options_conflicting_with_database_are_rejected(words: str) -> None:
    with pytest.raises(BadOptions, match=f"cannot be combined with {words.split(maxsplit=1)[0]}"):
        parse(["--database", URL, *words.split()], {})


@pytest.mark.parametrize(
    "url",
    [
        "postgresql://me:hush@db/x",
        "postgresql://db/x?password=hush",
        "postgresql://db/x?sslpassword=hush",
        "password = hush",
    ],
)
def test_password_is_accepted_from_file_but_not_command_line(url: str, tmp_path: Path) -> None:
    with pytest.raises(BadOptions, match="PGPASSFILE") as refused:
        parse(["--database", url], {})
    assert "hush" not in str(refused.value)
    (tmp_path / "server.toml").write_text(f'database = "{url}"')
    assert parse(["--config", str(tmp_path / "server.toml")], {}).database == url


def test_url_port_is_not_mistaken_for_password() -> None:
    url = "postgresql://db:5432/x?user=me@example.org"
    assert parse(["--database", url], {}).database == url


def test_empty_database_option_is_rejected() -> None:
    with pytest.raises(BadOptions, match="--database is empty"):
        parse(["--database", ""], {})


def test_config_is_read_again_through_its_link_unless_overridden(tmp_path: Path) -> None:
    """Kubernetes updates a mounted secret by changing a link."""
    (tmp_path / "first").write_text(f'database = "{URL}"')
    config = tmp_path / "server.toml"
    config.symlink_to("first")
    assert parse(["--config", str(config)], {}).database_config == config
    assert parse(["--config", str(config), "--database", URL], {}).database_config is None


def test_config_from_pipe_is_not_read_again() -> None:
    reader, writer = os.pipe()
    with os.fdopen(reader):
        with os.fdopen(writer, "w") as pipe:
            pipe.write(f'database = "{URL}"')
        options = parse(["--config", f"/dev/fd/{reader}"], {})
    assert (options.database, options.database_config) == (URL, None)
