# SPDX-License-Identifier: Apache-2.0
"""Finding the statements that bind a name or change its value."""

import ast

import pytest

from dthreading.objects.bundling import module_globals


def file_with(text, folder):
    (folder / "shop.py").write_text(text)
    return str(folder / "shop.py")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("tax = 1\ntax: int = 2", "tax = 2"),
        ("tax, other = 1, 2", "tax, $ = (1, 2)"),
        ("from rates import vat as tax, other", "from rates import vat as tax"),
        ("try:\n    tax = 1\nexcept KeyError:\n    tax = 2", "tax = 1"),
        ("def f():\n    tax = 1", None),
    ],
)
def test_binding_of_gives_last_top_level_binding_of_that_name_alone(tmp_path, text, expected):
    found = module_globals.binding_of("tax", file_with(text, tmp_path))
    assert (found and ast.unparse(found)) == expected


def test_set_up_of_skips_other_names_and_main_block(tmp_path):
    text = "app.tax = 7\napple.add(1)\nfor n in (1, 2): app[n] = n\n@app.route\ndef f(): pass\n"
    file = file_with(text + "if __name__ == '__main__': app.run()", tmp_path)
    assert [statement.lineno for statement in module_globals.set_up_of("app", file)] == [1, 3, 5]


def test_changed_by_finds_mutations_but_not_reads_or_rebinding():
    text = "a[1][2] = 0; del b[1]; c += [1]; self.d.append(1); e.get(1); print(f[1]); g = []"
    assert module_globals.changed_by(ast.parse(text)) == {"a", "b", "c", "d"}
