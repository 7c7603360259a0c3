# SPDX-License-Identifier: Apache-2.0
"""Which group, namespace and credentials a client's advised commands name."""

import os
import sys

import pytest

import dthreading
from dthreading._client.discovery import embedded
from dthreading._client.discovery.advice import advised, advised_worker, with_group
from dthreading._client.settings import config
from dthreading.errors import GroupUnreachable
from tests.client_files import host_in

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="the expected lines are quoted for a POSIX shell")


@pytest.fixture(autouse=True)
def host(tmp_path):
    with host_in(tmp_path) as made:
        yield made


def test_advice_for_an_operator_names_the_servers_but_no_credential():
    os.environ["DTHREADING_SERVERS"] = "a:1,b:1"
    dthreading.configure(secret="/run/client.secret")
    assert advised("delete", "jobs", namespace="") == "dthreading delete jobs --namespace '' --servers a:1,b:1"


def test_advice_names_the_servers_of_another_group(monkeypatch):
    dthreading.configure(servers="own:1")
    monkeypatch.setitem(config.other_groups, "far", lambda: config.Settings(servers=("far:1",), key="far"))
    assert advised("objects add", "a:B", namespace="n", group="far").endswith(" --namespace n --servers far:1")


def test_embedded_group_is_named_unless_the_namespace_is_a_project():
    assert advised("delete", "jobs", namespace="/srv/shop") == "dthreading delete jobs --namespace /srv/shop"
    assert advised("delete", "jobs", namespace="shop").endswith(f" --servers {embedded.server_name()}")


def test_only_its_own_socket_is_the_embedded_groups_address():
    assert embedded.is_at(embedded.server_name())
    assert not embedded.is_at("unix:/run/socket")


def test_advice_is_built_for_a_user_without_a_home(monkeypatch):
    def lack_home():
        raise GroupUnreachable("this user has no home")

    monkeypatch.setattr(embedded, "directory", lack_home)
    assert advised("delete", "jobs", namespace="shop") == "dthreading delete jobs --namespace shop"
    assert not embedded.is_at("unix:/run/socket")


@pytest.mark.parametrize(
    ("settings", "options"),
    [
        ({}, ""),
        ({"namespace": "shop"}, " --namespace shop"),
        ({"servers": "a:1", "secret": "/my secret"}, " --namespace '' --servers a:1 --secret-file '/my secret'"),
        (
            {"servers": "a:1", "tls_cert": "/c", "tls_ca": "/a"},
            " --namespace '' --servers a:1 --tls-cert /c --tls-ca /a",
        ),
    ],
)
def test_worker_gets_the_programs_settings(settings, options):
    dthreading.configure(**settings)
    assert advised_worker("thumbs", "main") == f"dthreading worker thumbs --import main{options}"


def test_command_that_only_reads_repeats_only_the_command_lines_options():
    text = "`dthreading status`, `dthreading members remove 3`"
    os.environ.update(DTHREADING_SERVERS="a:1", DTHREADING_SECRET_FILE="/usual")
    assert with_group(text) == "`dthreading status`, `dthreading members remove 3 --servers a:1`"
    dthreading.configure(servers="b:1", secret="/other")
    options = "--servers b:1 --secret-file /other"
    assert with_group(text) == f"`dthreading status {options}`, `dthreading members remove 3 {options}`"


def test_text_is_unchanged_if_the_settings_are_invalid():
    os.environ["DTHREADING_LEASE"] = "long"
    assert with_group("`dthreading members remove 3`") == "`dthreading members remove 3`"
