# SPDX-License-Identifier: Apache-2.0
"""A replicated class matches plain Python, method by method: the same results, errors and state."""

from pathlib import Path
from textwrap import indent

import pytest

from tests.replicas.classes.harness import Plain, Replica, module_of

REST, *SECTIONS = (Path(__file__).parent / "language.txt").read_text(encoding="utf-8").split("\n--- ")
METHODS = dict(section.split("\n", 1) for section in SECTIONS)
"""By topic, source text that ends with a method of the class `Own`."""


def text() -> str:
    methods = (f"    def m{index}(self):\n{indent(body, ' ' * 8)}\n" for index, body in enumerate(METHODS.values()))
    return f"{REST}\n{''.join(methods)}"


@pytest.fixture(scope="module")
def own(tmp_path_factory: pytest.TempPathFactory) -> type:
    cls: type = module_of(text(), tmp_path_factory.mktemp("written")).Own
    return cls


@pytest.mark.deep
@pytest.mark.parametrize("what", METHODS)
def test_method_matches_plain_python(what: str, own: type) -> None:
    """The result has the same value and types, and the object can be restored from its image."""
    name = f"m{list(METHODS).index(what)}"
    plain, replica = Plain(own), Replica(own)
    expected = plain.call(name)
    found = replica.call(name)
    assert found == expected
    assert type(found) is type(expected)
    replica.again()
    assert replica.call("greet") == plain.call("greet")
