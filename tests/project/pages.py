# SPDX-License-Identifier: Apache-2.0
"""Reads the code blocks and tables of the manual's pages."""

import re
from pathlib import Path

from tests.system.guides.reader import FILE_HEADING

ROOT = Path(__file__).resolve().parents[2]
BLOCK = re.compile(
    r"(?:<!-- run as (?P<file>\S+), twice at once -->\n)?```(?P<language>\w*)\n(?P<text>.*?)^```$",
    re.MULTILINE | re.DOTALL,
)


def blocks(page: Path, language: str) -> list[re.Match[str]]:
    return [found for found in BLOCK.finditer(page.read_text(encoding="utf-8")) if found["language"] == language]


def rows(page: str, heading: str, root: Path = ROOT) -> list[list[str]]:
    """Return the cells of the first table under a heading, without its two header lines."""
    _, _, rest = (root / "docs" / page).read_text(encoding="utf-8").partition(f"## {heading}\n")
    assert rest, f"{page} has no heading {heading!r}"
    lines = [line for line in rest.partition("\n## ")[0].splitlines() if line.startswith("|")]
    return [[cell.strip() for cell in re.split(r"(?<!\\)\|", line)[1:-1]] for line in lines[2:]]


def program_of(page: Path) -> str:
    """Join a page's blocks into one program, keeping the page's line numbers for tracebacks.

    Blocks that name their file are left out. The tests in `tests/system/guides` run those with the page's commands.
    The pages of earlier releases also name a file in a comment above its block.
    """
    lines: list[str] = []
    text = page.read_text(encoding="utf-8")
    for block in blocks(page, "python"):
        if block["file"] is None and not FILE_HEADING.match(block["text"]):
            start = text.count("\n", 0, block.start("text"))
            lines += [""] * (start - len(lines)) + block["text"].splitlines()
    return "\n".join(lines) + "\n"


def code(text: str) -> str:
    return f"`{text}`" if text else ""
