# SPDX-License-Identifier: Apache-2.0
"""Telling an edited source file from the one that was loaded."""

import itertools
import marshal

from dthreading.objects.bundling.source import is_edited
from dthreading.wire.classes.syntax_trees import inner_codes


def line_with(elements: tuple[object, ...]) -> str:
    return f"def is_open(x): return x in {{{', '.join(map(repr, elements))}}}\n"


def test_set_literal_from_a_pyc_file_is_not_an_edit() -> None:
    """These numbers collide, so the set's order depends on the order of insertion."""
    for elements in itertools.permutations((1, 9, 17)):
        line = line_with(elements)
        code = marshal.loads(marshal.dumps(compile(line, "shop.py", "exec")))
        assert not is_edited("shop", [*inner_codes(code)], "shop.py", (line,)), line


def test_other_element_in_a_set_literal_is_an_edit() -> None:
    code = compile(line_with((9, 1)), "shop.py", "exec")
    assert is_edited("shop", [*inner_codes(code)], "shop.py", (line_with((9, 1.0)),))
