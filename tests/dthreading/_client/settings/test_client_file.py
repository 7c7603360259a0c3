# SPDX-License-Identifier: Apache-2.0
"""`client.toml`: its precedence, its paths, its errors, and that test runs ignore it."""

import errno
import os
import runpy
import subprocess
import sys

import pytest

import dthreading
from dthreading._client.settings import client_file, config
from dthreading._system import platforms
from tests.client_files import host_in, write
from tests.cluster import ROOT


@pytest.fixture
def host(tmp_path):
    with host_in(tmp_path) as made:
        yield made


def test_each_setting_comes_from_the_first_source_that_has_it(host):
    write(host.system, 'servers = ["a:1", "b:2"]\nlease = 4\npatience = 4\nnamespace = "system"\non-deadlock = "raise"')
    write(host.user, 'Lease = "3s"\npatience = 3\nnamespace = "user"\nkeep_locks = false')
    os.environ.update(DTHREADING_PATIENCE="2", DTHREADING_NAMESPACE="variable")
    config.configure(namespace="argument")
    settings = config.current()
    assert (settings.servers, settings.on_deadlock) == (("a:1", "b:2"), "raise")
    assert (settings.lease, settings.keep_locks, settings.patience, settings.namespace) == (3, False, 2, "argument")


def test_constructors_follow_the_file(host):
    write(host.system, 'servers = "a:1"\nredeliver = true')
    assert (config.is_configured(), config.is_naming_unconfigured()) == (True, False)
    assert (config.naming_mode(), config.redelivers()) == ("warn", True)
    write(host.user, 'naming = "Strict"')
    config.unbind()
    with pytest.raises(dthreading.AmbiguousName):
        _lock = dthreading.Lock()


def test_paths_are_relative_to_the_file_or_the_home(host):
    write(host.system, 'secret-file = "secret"\ntls-cert = "~/me.pem"')
    settings = config.current()
    assert settings.secret == str(host.system.parent / "secret")
    assert settings.certificates.certificate == str(host.home / "me.pem")


def test_secret_overrides_the_certificates_of_a_later_source(host):
    write(host.system, 'tls-cert = "a.pem"\ntls-key = "a.key"\ntls-ca = "/ca.pem"')
    write(host.user, 'tls-cert = "/b.pem"')
    assert config.current().certificates == ("/b.pem", "", "/ca.pem")
    os.environ["DTHREADING_SECRET_FILE"] = "~/secret"
    assert (config.current().certificates, config.current().secret) == (None, str(host.home / "secret"))


@pytest.fixture
def closed_folder(host, monkeypatch):
    """Root may enter any folder, so the refusal is simulated."""
    host.home.mkdir()
    lstat = os.lstat

    def refusing(path, **options):
        if path == str(host.user):
            raise PermissionError(errno.EACCES, "Permission denied")
        return lstat(path, **options)

    monkeypatch.setattr(os, "lstat", refusing)


@pytest.mark.usefixtures("closed_folder")
def test_closed_folder_is_an_error_rather_than_the_embedded_group(host):
    with pytest.raises(ValueError, match=f"{host.user}, if there is one: this user cannot enter its folder"):
        config.current()
    os.environ["DTHREADING_CONFIG"] = os.devnull
    assert config.current().embedded


@pytest.mark.usefixtures("closed_folder")
@pytest.mark.parametrize("source", ["argument", "variable", "file"])
def test_closed_folder_is_a_warning_if_the_servers_are_known(host, caplog, source):
    if source == "argument":
        config.configure(servers="a:1")
    elif source == "variable":
        os.environ["DTHREADING_SERVERS"] = "a:1"
    else:
        write(host.system, 'servers = "a:1"')
    assert config.current().servers == ("a:1",)
    (warning,) = caplog.messages
    assert "cannot enter its folder" in warning


def test_windows_files_are_in_program_data_and_the_profile(host, monkeypatch):
    monkeypatch.setattr(platforms, "IS_POSIX", False)
    monkeypatch.setattr(os.path, "expanduser", lambda _: "/profile")
    os.environ["PROGRAMDATA"] = "/data"
    on_windows = runpy.run_path(client_file.__file__)
    assert on_windows["SYSTEM_FILE"] == "/data/dthreading/client.toml"
    assert on_windows["user_file"]({"HOME": str(host.home)}) == "/profile/.config/dthreading/client.toml"


def test_variable_names_the_only_file(host):
    write(host.system, 'servers = "a:1"')
    os.environ["DTHREADING_CONFIG"] = os.devnull
    assert config.current().embedded
    os.environ["DTHREADING_CONFIG"] = "~/missing.toml"
    with pytest.raises(ValueError, match=f"cannot read the configuration {host.home}/missing.toml"):
        config.current()


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('server = "a:1"', "unknown key 'server'"),
        ('[client]\nservers = "a:1"', r"a table \[client\]"),
        ("servers = a:1", "not a TOML file"),
        ("servers = []", "servers is set and empty"),
        ("servers = 7450", "servers must be a string or a list"),
        ("lease = true", "is not a number of seconds"),
        ("keep-locks = 1\nkeep_locks = 0", "twice"),
    ],
)
def test_invalid_file_fails_the_first_use_but_no_private_lock(host, text, message):
    write(host.user, text)
    with dthreading.Lock(private=True):
        pass
    with pytest.raises(ValueError, match=message) as error:
        config.bind()
    assert str(host.user) in str(error.value)


def test_broken_link_is_an_error_not_the_embedded_group(host):
    host.user.parent.mkdir(parents=True)
    host.user.symlink_to("gone")
    with pytest.raises(ValueError, match="cannot read"):
        config.bind()


def test_unknown_variable_gets_one_warning_with_the_nearest_name(host, caplog):
    os.environ.update(DTHREADING_SERVER="a:1", dthreading_lease="3", DTHREADING_FENCE="1")
    os.environ.update(KUBERNETES_SERVICE_HOST="k", DTHREADING_SERVICE_HOST="k", DTHREADING_PORT_7450_TCP="k")
    config.current()
    config.bind()
    assert [message.split()[-1] for message in caplog.messages] == ["DTHREADING_SERVERS", "DTHREADING_LEASE"]


SERVERS = """
import sys
from dthreading._client.settings import client_file, config
client_file.SYSTEM_FILE = {system!r}
def servers(): return config.current().servers
if __name__ == "__main__": print(servers())
"""

TESTS = """
import subprocess, sys, unittest, show
AT_IMPORT = show.servers()
class Test(unittest.TestCase):
    def test(self):
        self.assertEqual((AT_IMPORT, show.servers()), ((), ()))
        bare = {"PYTHONPATH": sys.path[sys.path.index(ROOT)]}
        for environment in None, bare | {"HOME": HOME}, bare | {"HOME": "/nonexistent"}:
            self.assertEqual(subprocess.check_output([sys.executable, "show.py"], env=environment), b"()\\n")
"""


@pytest.mark.slow
@pytest.mark.parametrize("runner", ["pytest", "unittest"])
def test_test_run_and_its_subprocesses_ignore_both_files(tmp_path, runner):
    home, system = tmp_path / "home", tmp_path / "client.toml"
    write(home / ".config/dthreading/client.toml", 'servers = "user:1"')
    write(system, 'servers = "system:1"')
    write(tmp_path / "show.py", SERVERS.format(system=str(system)))
    write(tmp_path / "test_it.py", f"ROOT, HOME = {str(ROOT)!r}, {str(home)!r}{TESTS}")
    environment = {"HOME": str(home), "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    how = {"cwd": tmp_path, "env": environment, "capture_output": True, "text": True}
    assert subprocess.run([sys.executable, "show.py"], check=True, **how).stdout == "('user:1',)\n"
    done = subprocess.run([sys.executable, "-m", runner], check=False, **how)
    assert done.returncode == 0, done.stdout + done.stderr
