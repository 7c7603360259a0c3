# SPDX-License-Identifier: Apache-2.0
"""The file of `--tls-names`: the rights that its lines give, its errors, and lines with quotes or commas."""

import random

import pytest

from dthreading.errors import NotAuthenticated
from dthreading.wire.auth.rights import Rights, covers
from dthreading.wire.messages import ConnectorRole
from replicas.daemon.sockets.credentials import NamesFile


def rights_of(name: str, *lines: str) -> tuple[str, tuple[str, ...]]:
    rights = NamesFile.parse("\n".join(lines), "names").rights(name)
    return rights.role, rights.namespaces


def test_names_file_uses_first_matching_line() -> None:
    names = NamesFile.parse("name=a* role=client namespace=x%20y\nname=* role=operator # the rest\n", "names")
    assert names.rights("ab") == Rights("client", ("x y",), "the certificate of 'ab'")
    assert names.rights("b") == Rights("operator", (), "the certificate of 'b'")


@pytest.mark.parametrize("line", ["ada", "name=ada", "role=peer", "name=ada role=king", "name=a name=b role=peer"])
def test_names_file_error_reports_line_number(line: str) -> None:
    with pytest.raises(NotAuthenticated, match="names, line 2"):
        NamesFile.parse(f"# names\n{line}\n", "names")


def test_keys_and_roles_have_any_letter_case_but_names_do_not() -> None:
    line = "Name=Ada ROLE=Operator NameSpace=Shop"
    assert rights_of("Ada", line) == ("operator", ("Shop",))
    assert rights_of("ada", line) == ("", ())


@pytest.mark.parametrize(
    "name",
    [
        '"intern"',
        "'intern'",
        "'guest,intern'",
        '"intern',
        "intern,",
        '"intern",',
        '"int*"',
        "guest,intern",
        '"guest","intern"',
        "\u201cintern\u201d",
    ],
)
def test_name_with_quotes_or_commas_is_reported_and_only_limits(logged: list[str], name: str) -> None:
    line = f"name={name} role=client namespace=sandbox"
    assert rights_of("intern", line) == ("", ())
    (warning,) = logged
    assert warning.startswith(f"WARNING names, line 1: the quotes or commas in name={name} are part of the name")
    assert rights_of("intern", line, "name=* role=operator") == ("client", ("sandbox",))
    assert rights_of("ada", line, "name=* role=operator") == ("operator", ())


@pytest.mark.parametrize(
    ("limit", "granted", "expected"),
    [
        ("role=peer", "role=client namespace=shop", ("client", ("shop",))),
        ("role=client namespace=shop*", "role=peer namespace=shop1 namespace=bank", ("client", ("shop1",))),
        ('role=client namespace="shop1"', "role=client namespace=shop*", ("client", ("shop1",))),
        ("role=client namespace=shop", "role=client namespace=bank", ("", ())),
    ],
)
def test_limited_name_gets_what_both_lines_allow(limit: str, granted: str, expected: object) -> None:
    assert rights_of("intern", f'name="intern" {limit}', f"name=* {granted}") == expected


def test_refusal_names_two_lines_without_a_common_namespace() -> None:
    text = '# names\nname="intern" role=client namespace=shop\nname=* role=client namespace=bank'
    refusal = NamesFile.parse(text, "names").rights("intern").forbids(ConnectorRole.CLIENT)
    assert refusal.startswith("the certificate of 'intern' has no namespace that both line 2 and line 3 allow in the")


def test_quoted_line_limits_no_equal_or_narrower_pattern() -> None:
    assert rights_of("one", 'name="*" role=client', "name=one role=peer") == ("peer", ())
    assert rights_of("one", 'name="one" role=client', "name=one role=peer") == ("peer", ())


def test_quoted_line_without_effect_hides_no_later_one() -> None:
    lines = 'name="*" role=client', 'name="intern" role=client namespace=sandbox', "name=* role=client"
    assert rights_of("intern", *lines) == ("client", ("sandbox",))


@pytest.mark.parametrize(
    ("written", "name"), [("O'Brien", "O'Brien"), ("Acme,%20Inc.", "Acme, Inc."), ("%22a%2Cb%22", '"a,b"')]
)
def test_punctuation_of_a_real_name_is_not_reported(logged: list[str], written: str, name: str) -> None:
    assert rights_of(name, f"name={written} role=client") == ("client", ())
    assert not logged


@pytest.mark.parametrize(
    ("written", "name", "other"),
    [("students'", "students'", "students"), ("'t*", "'t Hooft", "tom"), ("*s\u2019", "Jones\u2019", "orders")],
)
def test_single_apostrophe_limits_no_other_name(logged: list[str], written: str, name: str, other: str) -> None:
    lines = f"name={written} role=client namespace=sandbox", "name=* role=operator"
    assert rights_of(name, *lines) == ("client", ("sandbox",))
    assert rights_of(other, *lines) == ("operator", ())
    assert not logged


def test_namespace_with_quotes_or_commas_is_reported_and_kept(logged: list[str]) -> None:
    assert rights_of("ada", 'name=ada role=client namespace=a,b namespace="c"') == ("client", ("a,b", '"c"'))
    assert "write namespace=a namespace=b;" in logged[0]
    assert "write namespace=c;" in logged[1]


@pytest.mark.usefixtures("logged")
def test_no_file_gives_more_than_its_first_literal_match() -> None:
    rng = random.Random(1)
    values = ["a", "b", "ab", "a*", "*b", "*", '"a"', '"a*"', '"*"', "a,b", "ab,", '""', ","]
    for _ in range(500):
        rules = [
            (rng.choice(values), Rights(rng.choice(["client", "operator", "peer"]), tuple(rng.sample(values, count))))
            for count in rng.choices(range(3), k=4)
        ]
        lines = [" namespace=".join([f"name={name} role={rights.role}", *rights.namespaces]) for name, rights in rules]
        names = NamesFile.parse("\n".join(lines), "names")
        for name in values:
            literal = next((rights for pattern, rights in rules if covers(pattern, name)), Rights(""))
            given = names.rights(name)
            assert all(given.forbids(role) for role in ConnectorRole if literal.forbids(role)), lines
            if given.role:
                assert all(given.forbids_namespace(value) for value in values if literal.forbids_namespace(value)), (
                    lines
                )
