# SPDX-License-Identifier: Apache-2.0
"""Reading the database's user and password again."""

from pathlib import Path
from unittest import mock

import pytest

from replicas.postgres import connecting
from replicas.postgres.connecting import Login

URL = "postgresql://me:first@db/x"
PARAMETERS = {"host": "db", "user": "me", "password": "first"}


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("postgresql://me:a%2Fb@db/x?sslmode=disable", {"user": "me", "password": "a/b"}),
        ("host=db dbname=x user=other password=second", {"user": "other", "password": "second"}),
        ("postgresql://me@db/x", {"user": "me"}),
    ],
)
def test_only_login_is_taken_from_changed_file(tmp_path: Path, url: str, expected: dict[str, str]) -> None:
    config = tmp_path / "server.toml"
    config.write_text(f'database = "{url}"')
    assert Login(URL, config).applied_to(PARAMETERS) == {"host": "db", **expected}


@pytest.mark.parametrize(
    "text",
    [
        None,
        "",
        "hush = 1",
        'database = ""',
        'database = ["hush"]',
        'database = "postgresql://me:hush',
        'database = "postgresql://me:hush/x@db/x"',
        'database = "postgresql://me:hush@elsewhere/x"',
        'database = "postgresql://me:hush@db/y"',
    ],
)
def test_unusable_file_keeps_last_password_and_warns_once(tmp_path: Path, text: str | None) -> None:
    config = tmp_path / "server.toml"
    config.write_text('database = "postgresql://me:second@db/x"')
    current = Login(URL, config)
    current.applied_to(PARAMETERS)
    config.unlink()
    if text is not None:
        config.write_text(text)
    with mock.patch.object(connecting, "log") as log:
        assert [current.applied_to(PARAMETERS)["password"] for _ in range(2)] == ["second", "second"]
    log.warning.assert_called_once()
    assert "hush" not in str(log.warning.call_args).replace(str(config), "")


def test_warning_names_line_of_syntax_error(tmp_path: Path) -> None:
    config = tmp_path / "server.toml"
    config.write_text(f"# the quotes are missing\ndatabase = {URL}\n")
    with mock.patch.object(connecting, "log") as log:
        Login(URL, config).applied_to(PARAMETERS)
    assert "is not valid TOML at line 2" in log.warning.call_args.args
