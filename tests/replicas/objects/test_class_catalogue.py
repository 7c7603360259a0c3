# SPDX-License-Identifier: Apache-2.0
"""The catalogue of users' classes: which definition may replace which."""

import ast

import pytest

from dthreading.wire.classes.program import PROGRAM_BYTES_MAX, RATE_LIMITER, Part, Program
from dthreading.wire.classes.syntax_trees import encode_tree
from replicas.machine.class_commands import change_classes
from replicas.machine.log_commands import Define
from replicas.migration.versions import FORMER_CLASSES_SINCE
from replicas.objects import class_catalogue
from replicas.objects.class_catalogue import Catalogue, Definition, other_constants
from replicas.objects.machine_limits import Limits
from tests.replicas.machine.harness import Bench


def program(source: str, name: str = "shop.Cart") -> bytes:
    return Program(name, tuple(Part("shop", encode_tree(statement)) for statement in ast.parse(source).body)).encode()


OLD, NEW = program("class Cart: pass"), program("class Cart: size = 0")


def define(catalogue: Catalogue, namespace: str, version: int, data: bytes, *, replaces: bool) -> None:
    """Applies a `Define` to the catalogue, at a machine version that keeps no former classes."""
    machine = Bench().machine
    machine.limits = Limits(machine_version=FORMER_CLASSES_SINCE - 1)
    machine.classes = catalogue
    change_classes(machine, Define(namespace, version, data, replaces))


@pytest.fixture
def catalogue() -> Catalogue:
    catalogue = Catalogue()
    define(catalogue, "n", 2, OLD, replaces=False)
    return catalogue


def test_class_is_found_only_in_its_namespace(catalogue: Catalogue) -> None:
    assert catalogue.find("n", "shop.Cart").data == OLD
    assert catalogue.find("other", "shop.Cart") is None


def test_ready_made_class_is_found_in_any_namespace_on_request(catalogue: Catalogue) -> None:
    assert catalogue.find("other", RATE_LIMITER) is None
    found = catalogue.find("other", RATE_LIMITER, ready=True)
    assert (found.name, found.version, found.digest) == (RATE_LIMITER, 1, "")


def test_ready_made_class_is_not_decoded_again_at_each_look_up(catalogue: Catalogue) -> None:
    assert catalogue.find("n", RATE_LIMITER, ready=True) is catalogue.find("n", RATE_LIMITER, ready=True)


@pytest.mark.parametrize(("version", "replaces"), [(3, False), (2, True)])
def test_higher_version_or_replaces_flag_replaces_class(catalogue: Catalogue, version: int, replaces: bool) -> None:
    define(catalogue, "n", version, NEW, replaces=replaces)
    assert catalogue.dump() == [("n", version, NEW)]


def test_same_code_on_other_lines_keeps_definition(catalogue: Catalogue) -> None:
    before = catalogue.find("n", "shop.Cart")
    define(catalogue, "n", 2, program("\n\nclass Cart: pass"), replaces=False)
    assert catalogue.find("n", "shop.Cart") is before


@pytest.mark.parametrize(
    ("version", "data", "replaces"),
    [
        pytest.param(1, NEW, True, id="older version"),
        pytest.param(2, NEW, False, id="changed code"),
        pytest.param(3, b"\x01", True, id="invalid bytes"),
        pytest.param(3, bytes(PROGRAM_BYTES_MAX + 1), True, id="too large"),
    ],
)
def test_refused_definition_changes_nothing(catalogue: Catalogue, version: int, data: bytes, replaces: bool) -> None:
    define(catalogue, "n", version, data, replaces=replaces)
    assert catalogue.dump() == [("n", 2, OLD)]


def test_full_catalogue_accepts_only_new_versions(catalogue: Catalogue, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(class_catalogue, "CLASSES_MAX", 1)
    define(catalogue, "other", 1, OLD, replaces=False)
    define(catalogue, "n", 3, NEW, replaces=False)
    assert "CLASSES_MAX" in catalogue.why_refused(Definition("other", 1, OLD), replaces=False)
    assert catalogue.dump() == [("n", 3, NEW)]


def test_load_restores_dumped_definition(catalogue: Catalogue) -> None:
    restored = Catalogue()
    restored.load(*catalogue.dump()[0])
    assert restored.find("n", "shop.Cart").identity == catalogue.find("n", "shop.Cart").identity


@pytest.mark.parametrize(
    ("source", "names"),
    [
        ("A = 1\nB = 2\nclass Cart: pass", ""),
        ("A = 1\nB = 3\nclass Cart: pass", "B"),
        ("A = 0\nB = 3\nclass Cart: pass", "A and B"),
        ("A = 0\nB = 3\nclass Cart: size = 0", ""),
    ],
)
def test_other_constants_names_differences_only_if_code_is_equal(source: str, names: str) -> None:
    old = Definition("n", 1, program("A = 1\nB = 2\nclass Cart: pass"))
    assert other_constants(old, Definition("n", 1, program(source))) == names
