# SPDX-License-Identifier: Apache-2.0
"""Sphinx's configuration. The source folder is the repository, so that links work both in the site and in Markdown."""

import inspect
import re
import sys
from pathlib import Path
from typing import Any

import dthreading

project = "dthreading"
release = dthreading.__version__

root_doc = "docs/index"
include_patterns = [
    "*.md",
    "docs/*.md",
    "docs/*.rst",
    "benchmarks/README.md",
    "benchmarks/peers/README.md",
    "compat/concoord/README.md",
]
exclude_patterns = ["README.md", ".*", "build", "dist", "tests"]

extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.viewcode", "sphinx.ext.napoleon", "sphinx_copybutton"]
viewcode_line_numbers = True
myst_heading_anchors = 4
default_role = "literal"  # docstrings quote code with single backticks
napoleon_numpy_docstring = False
autodoc_member_order = "bysource"
autodoc_typehints = "signature"
autodoc_default_options = {"members": True, "inherited-members": True}
python_maximum_signature_line_length = 100
toc_object_entries_show_parents = "hide"
add_module_names = False

html_theme = "furo"
html_title = f"dthreading {release}"
html_show_copyright = False
html_copy_source = False
html_static_path = ["site.css"]
html_css_files = ["site.css"]
copybutton_prompt_text = r"(\w+(, \w+)*)?\$ "  # copies only the commands, without their prompts and output
copybutton_prompt_is_regexp = True

_NOT_SEARCHED = {"ARCHITECTURE", "CHANGELOG", "CONTRIBUTING", "benchmarks/peers/README", "docs/signatures"}
"""These pages mention nearly every term, and would crowd out the manual's own."""

_FRONT_PAGE = f"""<!DOCTYPE html>
<title>{html_title}</title>
<meta http-equiv="refresh" content="0; url={root_doc}.html">
<a href="{root_doc}.html">The manual of dthreading</a>
"""


def _hide_internals(*arguments: Any) -> tuple[str | None, str | None]:
    """Shows a signature as its callers see it.

    `*misplaced` exists only to refuse a name that is given by position, and `**refused` to explain a wrong keyword.
    A sentinel that marks an argument as left out becomes `...`, as in a stub file.
    """
    *_, signature, returns = arguments
    if signature:
        signature = re.sub(r"\*misplaced[^,]*", "*", signature)
        signature = re.sub(r"(, )?\*\*refused[^)]*", "", signature)
        signature = signature.replace("<object object>", "...")
    return signature, returns


def _keep_first_line(_app: Any, what: str, _name: str, _member: Any, _options: Any, lines: list[str]) -> None:
    """Keeps napoleon from taking the words before a colon for an attribute's type, by giving it an empty type."""
    if what in {"attribute", "property"} and lines and lines[0]:
        lines[0] = f": {lines[0]}"


def _defining_module(_app: Any, module: str, name: str) -> str | None:
    """The module in which viewcode finds `name`. It would be misled by a class's public `__module__`."""
    outermost, _, _ = name.partition(".")
    value = getattr(sys.modules[module], outermost)
    definition = re.compile(rf"^(class|def|async def) {re.escape(outermost)}\b", re.MULTILINE)
    for candidate_name, candidate in [*sys.modules.items()]:
        has_value = candidate_name.startswith("dthreading") and vars(candidate).get(outermost) is value
        if has_value and definition.search(inspect.getsource(candidate)):
            return candidate_name
    return None


def _limit_search(_app: Any, environment: Any) -> None:
    for page in _NOT_SEARCHED:
        environment.metadata[page]["no-search"] = True


def _write_front_page(app: Any, error: Exception | None) -> None:
    """Leads from the root of the site to the manual's first page."""
    if error is None:
        Path(app.outdir, "index.html").write_text(_FRONT_PAGE, encoding="utf-8")


def setup(app: Any) -> None:
    """Called by Sphinx."""
    app.connect("autodoc-process-signature", _hide_internals)
    app.connect("autodoc-process-docstring", _keep_first_line, priority=400)  # before napoleon
    app.connect("env-updated", _limit_search)
    app.connect("build-finished", _write_front_page)
    app.connect("viewcode-follow-imported", _defining_module)
