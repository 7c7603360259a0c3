# SPDX-License-Identifier: Apache-2.0
"""Paths and spellings in the server's options."""

import pytest

from replicas.daemon.settings.options import BadOptions, parse
from replicas.storage.directory import IDENTITY_NAME
from tests.client_files import write


@pytest.fixture
def configured(tmp_path, monkeypatch):
    """Parses a file in `etc`, from the folder `here`."""
    (tmp_path / "here").mkdir()
    monkeypatch.chdir(tmp_path / "here")
    monkeypatch.setenv("HOME", str(tmp_path / "home"))

    def options_of(text):
        write(tmp_path / "etc/server.toml", text)
        return parse(["--config", "../etc/server.toml"], {})

    return options_of


def test_paths_of_a_file_are_relative_to_it_or_to_the_home(configured, tmp_path):
    options = configured('data-dir = "~/locks"\nsecret-file = "secret"')
    assert (options.data_dir, options.secret_file.resolve()) == (tmp_path / "home/locks", tmp_path / "etc/secret")


@pytest.mark.usefixtures("configured")
def test_home_is_expanded_in_options_and_variables(tmp_path):
    options = parse(["--data-dir=~/locks", "--listen=unix:~/socket"], {"DTHREADING_SECRET_FILE": "~/secret"})
    home = tmp_path / "home"
    assert (options.data_dir, options.secret_file, options.listen.path) == (
        home / "locks",
        home / "secret",
        f"{home}/socket",
    )


@pytest.mark.parametrize(
    ("written", "old", "new"),
    [("~/locks", "here/~/locks", "home/locks"), ("~/locks", "etc/~/locks", "home/locks"), ("d", "here/d", "etc/d")],
)
def test_data_in_the_former_place_is_refused(configured, tmp_path, written, old, new):
    write(tmp_path / old / IDENTITY_NAME, "")
    with pytest.raises(BadOptions, match=f"there is data in {tmp_path / old}: move it"):
        configured(f'data-dir = "{written}"')
    (tmp_path / new).parent.mkdir(exist_ok=True)
    (tmp_path / old).rename(tmp_path / new)
    assert configured(f'data-dir = "{written}"').data_dir.resolve() == tmp_path / new


def test_file_accepts_usual_spellings(configured):
    options = configured(
        'Listen = "tcp://127.0.0.1:1"\ncluster = "tcp://127.0.0.1:1, 127.0.0.1:2, 127.0.0.1:3,"\nmemory = "Yes"\n'
        'linger = "1m"\nheartbeat-ms = "100ms"\nelection_ms = "1s"\nconnections-max = "50"\nlog-json = "off"'
    )
    assert [member.port for member in options.cluster] == [1, 2, 3]
    assert (options.replica, options.memory, options.log_json, options.connections_max) == (1, True, False, 50)
    assert (options.linger_s, options.heartbeat_ms, options.election_ms) == (60, 100, 1000)


@pytest.mark.parametrize("written", ["$HOME/locks", "${HOME}/locks", "data/$(POD)", "%USERPROFILE%/locks", "%CD%/a"])
def test_variable_in_path_is_reported_and_not_expanded(configured, tmp_path, capfd, written):
    assert configured(f'data-dir = "{written}"').data_dir.resolve() == tmp_path / "etc" / written
    (line,) = capfd.readouterr().err.splitlines()
    assert "variables are not expanded: write the full path, or ~" in line


@pytest.mark.parametrize("written", ["~/locks", "share$/locks", "100%/a%20b", "caf%C3%A9", "M%C3%BCller%20AG"])
def test_path_without_variable_is_not_reported(configured, capfd, written):
    configured(f'data-dir = "{written}"')
    assert not capfd.readouterr().err


@pytest.mark.parametrize("written", [" /srv/locks", "locks ", " ~/locks"])
def test_white_space_around_path_is_reported_and_kept(configured, tmp_path, capfd, written):
    assert configured(f'data-dir = "{written}"').data_dir.resolve() == tmp_path / "etc" / written
    (line,) = capfd.readouterr().err.splitlines()
    assert "begins or ends with white space" in line


@pytest.mark.usefixtures("configured")
def test_deleted_working_folder_matters_only_for_relative_paths(tmp_path):
    (tmp_path / "here").rmdir()
    assert parse(["--data-dir", f"{tmp_path}/locks"], {}).data_dir == tmp_path / "locks"
    for option in ("--data-dir", "--secret-file", "--check"):
        with pytest.raises(BadOptions, match="the working folder has been deleted"):
            parse([option, "locks"], {})
