# SPDX-License-Identifier: Apache-2.0
"""Sphinx's configuration. The source folder is the repository, so that links work both in the site and in Markdown."""

import dthreading

project = "dthreading"
release = dthreading.__version__

root_doc = "docs/index"
include_patterns = ["*.md", "docs/*.md", "docs/*.rst", "benchmarks/peers/README.md"]
exclude_patterns = ["README.md", ".*", "build", "dist", "tests"]

extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.napoleon"]
myst_heading_anchors = 4
default_role = "literal"  # docstrings quote code with single backticks
autodoc_member_order = "bysource"
autodoc_typehints = "signature"

html_theme = "furo"
html_title = f"dthreading {release}"
html_show_copyright = False
html_copy_source = False
