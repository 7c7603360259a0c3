# SPDX-License-Identifier: Apache-2.0
"""docs/signatures.md is generated from the code, for those who read the manual without building its site.

The page has the classes and functions that the API reference lists, in the same order.
`python -m tests.project.test_documents` regenerates it.
"""

import annotationlib
import inspect
import re
import runpy
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from tests.project.test_api_reference import DOCS, Entry, listed_on, members

PAGE = DOCS / "signatures.md"
HEADER = """\
# Signatures

This page lists dthreading's public classes and functions, each with its signature and the first sentence of its
docstring. For the whole docstring, call `help()`, as in `help(dthreading.Lock)`, or read the [API reference](api.rst)
in the site that `make docs` builds.

A default of `...` stands for a value that is not a literal, usually a marker that the argument was left out. Methods
that a class inherits unchanged from the standard library are not listed. This page is generated from the code.
"""
hide_internals = runpy.run_path(str(DOCS / "conf.py"))["_hide_internals"]


class Elided:
    """Stands for a default whose `repr` may differ between runs or platforms, such as a function or a sentinel."""

    def __repr__(self) -> str:
        return "..."


def is_literal(value: Any) -> bool:
    if type(value) is tuple:
        return all(map(is_literal, value))
    return value is None or type(value) in {bool, int, float, str, bytes}


def signature(value: Any) -> str:
    """Return the signature as callers see it, with its annotations as the source spells them."""
    found = inspect.signature(value, annotation_format=annotationlib.Format.STRING)
    parameters = [
        one if one.default is one.empty or is_literal(one.default) else one.replace(default=Elided())
        for one in found.parameters.values()
        if one.name != "self"
    ]
    returned = found.empty if isinstance(value, type) else found.return_annotation
    text = inspect.Signature(parameters, return_annotation=returned).format(quote_annotation_strings=False)
    return hide_internals(text, None)[0]


def summary(value: Any) -> str:
    """Return the first sentence of the docstring. A full stop between backticks does not end it."""
    paragraph = " ".join(inspect.getdoc(value).partition("\n\n")[0].split())
    return re.match(r"(?:`[^`]*`|.)+?(?:\.(?= )|$)", paragraph)[0]


def is_ours(value: Any) -> bool:
    """Whether dthreading defines this function or property. The standard library's text changes with its version."""
    function = value.fget if isinstance(value, property) else value
    return str(getattr(function, "__module__", "")).startswith("dthreading")


def item(name: str, value: Any) -> str:
    """Return the list item of a function, a method or a property."""
    if isinstance(value, property):
        return f"- `{name}` (property): {summary(value)}\n"
    text = name + signature(value)
    if inspect.iscoroutinefunction(value):  # also a plain function that returns a coroutine, and is marked as such
        text = "async " + re.sub(r"-> Coroutine(?:Type)?\[Any, Any, (.*)\]$", r"-> \1", text)
    return f"- `{text}`: {summary(value)}\n"


def described(entry: Entry) -> Iterator[str]:
    """Yield the paragraphs about a class or a function."""
    name = entry.name.rpartition(".")[2]
    is_internal = "._" in entry.name  # a class whose instances a program gets, but which it never imports
    yield f"### {name if is_internal else entry.name}\n"
    if not isinstance(entry.value, type):
        yield item(name, entry.value)
        return
    cls = entry.value
    has_builtin_constructor = issubclass(cls, BaseException | str) and not is_ours(cls.__init__)
    if entry.shows_parameters and not has_builtin_constructor:
        yield f"`{name}{signature(cls)}`\n"
    yield f"{summary(cls)}\n"
    fields = annotationlib.get_annotations(cls, format=annotationlib.Format.STRING)
    items = [f"- `{key}: {kind}` (attribute)\n" for key, kind in fields.items() if key[0].islower()]
    items += [item(one.name.rpartition(".")[2], one.value) for one in members(entry) if is_ours(one.value)]
    yield "".join(items)


def section(page: Path) -> Iterator[str]:
    """Yield the paragraphs for one page of the API reference, below that page's title."""
    yield f"## {page.read_text(encoding='utf-8').partition('\n')[0]}\n"
    for entry in listed_on(page):
        yield from described(entry)


def signatures() -> str:
    names = re.findall(r"^ +(api-\w+)$", (DOCS / "api.rst").read_text(encoding="utf-8"), re.MULTILINE)
    parts = [HEADER, *(part for name in names for part in section(DOCS / f"{name}.rst"))]
    return "\n".join(filter(None, parts))


def rewrite() -> None:
    PAGE.write_text(signatures(), encoding="utf-8")


def test_page_matches_code() -> None:
    assert PAGE.read_text(encoding="utf-8") == signatures(), "see `python -m tests.project.test_documents`"


def test_page_has_wrapped_methods() -> None:
    lock = signatures().partition("### dthreading.Lock\n")[2].partition("###")[0]
    assert re.findall(r"^- `(\w+)", lock, re.MULTILINE) == ["acquire", "fence", "locked", "release", "within"]


def test_signature_hides_internals_and_defaults_that_vary() -> None:
    def wait(size: int = 0, *misplaced: object, key: Any = len, folder: Path = DOCS, **refused: object) -> bool: ...

    assert signature(wait) == "(size: int = 0, *, key: Any = ..., folder: Path = ...) -> bool"


def test_summary_is_first_sentence() -> None:
    def get() -> None:
        """Returns `"a. b"` or
        `queue.Empty`. It waits.
        """

    assert summary(get) == 'Returns `"a. b"` or `queue.Empty`.'
