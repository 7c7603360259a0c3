# SPDX-License-Identifier: Apache-2.0
"""The unit and options file of a replica's service, and the steps that install and remove it."""

import tomllib
from collections.abc import Iterable

import pytest

from replicas.daemon.settings.address import BadOptions
from replicas.installing.systemd_service import (
    CONFIG,
    DATA,
    SECRET,
    UNIT,
    InstallStep,
    SystemdService,
    install,
    options_text,
    parse_options,
    uninstall,
    user_unit,
)


def written(steps: Iterable[InstallStep]) -> dict[str, str]:
    """The mode of each file that the steps write, by its path."""
    return {step.command[-1]: step.command[-2] for step in steps if step.what.startswith("write")}


def systemctl(steps: Iterable[InstallStep]) -> list[str]:
    return [" ".join(step.command[1:]) for step in steps if step.command[0] == "systemctl"]


def test_unit_allows_low_ports_and_other_directory_only_on_request() -> None:
    plain, special = (
        SystemdService("/bin/server").unit(),
        SystemdService("/bin/server", data="/srv/a", has_low_port=True).unit(),
    )
    for line in ("\nAmbientCapabilities=CAP_NET_BIND_SERVICE\n", "\nReadWritePaths=/srv/a\n"):
        assert line in special
        assert line not in plain


def test_paths_in_units_are_quoted() -> None:
    assert "\nExecStart='/opt/100%% ours' --config " in SystemdService("/opt/100% ours").unit()
    assert "\nExecStart=/bin/server --config '/a b/%%h'\n" in user_unit("/bin/server", "/a b/%h")


def test_options_text_is_toml_with_hyphenated_keys() -> None:
    text = options_text({"zone": 'a "rack" \\ é\n', "log_json": True, "linger": 1.5})
    assert tomllib.loads(text) == {"zone": 'a "rack" \\ é\n', "log-json": True, "linger": 1.5}


def test_parsed_handles_flags_and_values_that_look_like_options() -> None:
    options = parse_options({"data_dir": DATA, "log_json": True, "memory": False, "zone": "--north"})
    assert (options.log_json, options.memory, options.zone) == (True, False, "--north")
    with pytest.raises(BadOptions, match="out of range"):
        parse_options({"data_dir": DATA, "linger": 0})


def test_install_writes_only_given_files_and_never_shows_secret() -> None:
    assert written(install(SystemdService("/bin/server"))) == {UNIT: "644"}
    steps = list(install(SystemdService("/bin/server", {"zone": "a"}, b"c0ffee")))
    assert written(steps) == {SECRET: "600", CONFIG: "644", UNIT: "644"}
    assert not any("c0ffee" in str(step) for step in steps)


def test_install_below_root_starts_nothing() -> None:
    steps = list(install(SystemdService("/bin/server", {}, b"secret"), "/image"))
    assert systemctl(steps) == ["--root=/image enable dthreading"]
    assert all(any("/image" in word for word in step.command) for step in steps)


def test_backup_is_restored_before_service_starts() -> None:
    *before, start = install(SystemdService("/bin/server", backup="/backup"))
    assert start.command == ("systemctl", "restart", "dthreading")
    restore = ("/bin/server", "--config", CONFIG, "--data-dir", DATA, "--restore", "/backup")
    assert restore in [step.command for step in before]


@pytest.mark.parametrize("purge", [False, True])
def test_uninstall_deletes_data_and_user_only_with_purge(purge: bool) -> None:
    steps = list(uninstall(has_unit=True, purge=purge, has_user=True, has_group=True))
    assert systemctl(steps) == ["--now disable dthreading", "daemon-reload"]
    words = {word for step in steps for word in step.command}
    assert {word in words for word in (DATA, SECRET, CONFIG, "userdel", "groupdel")} == {purge}


def test_uninstall_skips_what_is_absent() -> None:
    steps = uninstall(has_unit=False, purge=True, has_user=False, has_group=False)
    assert not {"systemctl", "userdel", "groupdel"} & {step.command[0] for step in steps}
