# SPDX-License-Identifier: Apache-2.0
"""The manual's lists of differences from the standard library are those of the ledger."""

import re
from pathlib import Path

from compat.stdlib.ledger import DIFFERENCES

DOCS = Path(__file__).resolve().parents[2] / "docs"
LIST = re.compile(r"differs?\s+from\s[\w\s']*`([\w.]+)`[\w\s]*:\n((?:\n.+)+)")
"""A list after a sentence such as "These classes differ from `queue` in these ways:"."""


def test_manual_lists_exactly_the_differences_of_the_ledger() -> None:
    listed = {
        module: [" ".join(item.split()) for item in items.split("\n- ")[1:]]
        for page in DOCS.glob("*.md")
        for module, items in LIST.findall(page.read_text(encoding="utf-8"))
    }
    assert listed == {module: list(entries.values()) for module, entries in DIFFERENCES.items()}
