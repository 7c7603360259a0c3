# SPDX-License-Identifier: Apache-2.0
"""`dthreading page`."""

import os
import webbrowser

import pytest

from tests.dthreading.commands.harness import THIRD

PAGE = {"url": "http://127.0.0.1:5/", "key": "KEY", "ticket": "TICKET", "fingerprint": ""}


@pytest.fixture(autouse=True)
def opened(fake_group, monkeypatch):
    """The addresses that were given to a browser."""
    urls = []
    monkeypatch.setattr(webbrowser, "open", lambda url: urls.append(url) or True)
    os.environ["DISPLAY"] = ":0"  # `host` restores the environment
    fake_group.statuses[THIRD]["serves_page"] = True
    fake_group.answer("page", PAGE)
    return urls


def test_browser_gets_ticket_and_key_is_not_printed(command, opened):
    assert command("page") == (0, "opened http://127.0.0.1:5/\n", "")
    assert opened == ["http://127.0.0.1:5/#ticket=TICKET"]


def test_print_gives_key_for_namespaces_from_replica_that_serves_page(command, fake_group, opened):
    assert command("page", "--print", "--namespace", "a", "--namespace", "b*").out == "http://127.0.0.1:5/#key=KEY\n"
    assert (fake_group.queries, opened) == ([(THIRD, "page", "a", "b*")], [])


def test_address_is_printed_without_display(command, opened):
    del os.environ["DISPLAY"]
    assert (command("page").out, opened) == ("http://127.0.0.1:5/#key=KEY\n", [])


def test_only_http_addresses_are_opened(command, fake_group, opened):
    fake_group.answer("page", PAGE | {"url": "file:///page"})
    assert (command("page").out, opened) == ("file:///page#key=KEY\n", [])


def test_fingerprint_of_self_made_certificate_is_shown(command, fake_group):
    fake_group.answer("page", PAGE | {"fingerprint": "AB:CD"})
    assert "fingerprint is AB:CD" in command("page").err


@pytest.mark.parametrize(
    ("answer", "message"), [(None, "start one with --page"), ({"refused": "no right"}, "no right")]
)
def test_missing_or_refused_page_exits_with_reason(command, fake_group, answer, message):
    fake_group.answer("page", answer)
    result = command("page")
    assert result.code == 2
    assert message in result.err
