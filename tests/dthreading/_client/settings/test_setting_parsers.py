# SPDX-License-Identifier: Apache-2.0
"""The parsers of single settings. `test_config.py` checks them as `configure` and the variables use them."""

import pytest

from dthreading._client.settings import config as parse
from dthreading.wire.limits import NAME_BYTES_MAX


@pytest.mark.parametrize("unset", [None, "", " ", '""'])
def test_blank_value_gives_default(unset):
    assert parse.flag("X", unset, default=True) is True
    assert parse.choice("X", unset, ("warn", "raise"), "warn") == "warn"
    assert parse.seconds("X", unset, 3.0) == 3.0
    assert parse.nameservers("X", unset) == ()


def test_flag_accepts_words_and_rejects_other_text():
    assert [parse.flag("X", text, default=False) for text in ("1", "Yes", "'off'")] == [True, True, False]
    with pytest.raises(ValueError, match="X must be 0 or 1, not 'maybe'"):
        parse.flag("X", "maybe", default=False)


def test_choice_ignores_case_and_quotes():
    assert parse.choice("X", '"Raise"', ("warn", "raise"), "warn") == "raise"


@pytest.mark.parametrize("value", ["panic", True])
def test_choice_error_lists_the_choices(value):
    with pytest.raises(ValueError, match=f"X must be one of warn, raise, not {value!r}"):
        parse.choice("X", value, ("warn", "raise"), "warn")


@pytest.mark.parametrize(("value", "seconds"), [(0, 0.0), (1.5, 1.5), ("500ms", 0.5), ("2 min", 120.0)])
def test_seconds_accepts_numbers_and_units(value, seconds):
    assert parse.seconds("X", value, 3.0) == seconds


@pytest.mark.parametrize("value", [-0.1, float("inf"), "1 day", [1]])
def test_seconds_rejects_invalid_duration(value):
    with pytest.raises(ValueError, match=r"X .* is not a number of seconds"):
        parse.seconds("X", value, 3.0)


def test_path_is_expanded_and_made_absolute(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", f"{tmp_path}/home")
    assert parse.path("X", None) == ""
    assert parse.path("X", "secret") == f"{tmp_path}/secret"
    assert parse.path("X", "~/secret") == f"{tmp_path}/home/secret"


def test_certificates_need_the_certificate_file():
    assert parse.certificates("", "", "") is None
    assert parse.certificates("me.pem", "", "ca.pem") == ("me.pem", "", "ca.pem")
    for key, authority in (("me.key", ""), ("", "ca.pem")):
        with pytest.raises(ValueError, match="need tls_cert too"):
            parse.certificates("", key, authority)


def test_comma_in_the_name_of_an_existing_folder_does_not_separate_servers(tmp_path):
    (tmp_path / "Doe, J").mkdir()
    in_home, other = f"unix:{tmp_path}/Doe, J/socket", f"unix:{tmp_path}/socket"
    assert parse.servers("X", in_home) == parse.servers("X", f' "{in_home}"') == (in_home,)
    assert parse.servers("X", f"{other},{other}") == (other, other)
    assert parse.servers("X", f"{other},a:1") == (other, "a:1")


def test_servers_are_normalized():
    assert parse.servers("X", None) == ()
    assert parse.servers("X", '"tcp://a:1/, unix:///run/x,[::1]:65535,"') == ("a:1", "unix:/run/x", "[::1]:65535")


@pytest.mark.parametrize("value", ["a:0", "a:65536", ":1", "::1:7450", "a:1;b:2", "[]:1"])
def test_servers_rejects_malformed_address(value):
    with pytest.raises(ValueError, match="is not host:port"):
        parse.servers("X", value)


def test_namespace_limit_counts_bytes():
    longest = "é" * (NAME_BYTES_MAX // 2)
    assert parse.namespace("X", longest) == longest
    with pytest.raises(ValueError, match="X is longer than NAME_BYTES_MAX"):
        parse.namespace("X", longest + "é")


@pytest.mark.parametrize("parser", [parse.servers, parse.nameservers])
@pytest.mark.parametrize("separator", [";", "; ", " ", "\n"])
def test_list_with_wrong_separator_is_told_to_use_commas(parser, separator):
    with pytest.raises(ValueError, match="separate addresses with commas"):
        parser("X", f"127.0.0.1:1{separator}127.0.0.1:2")


def test_mistake_in_one_address_does_not_mention_commas():
    with pytest.raises(ValueError, match=r"or a DNS name$"):
        parse.servers("X", "a:1, b:port")


def test_socket_path_may_contain_other_separators():
    assert parse.servers("X", "unix:/a;b c") == ("unix:/a;b c",)
