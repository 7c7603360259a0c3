# SPDX-License-Identifier: Apache-2.0
"""Versions of one module, which live side by side in the test's process."""

import importlib.util
import sys
import tempfile
from pathlib import Path
from typing import Any

SHOP = """
from collections import defaultdict
from dataclasses import dataclass, field
from dthreading.objects import at, left, named, replicated, then, when

@dataclass(frozen=True, slots=True)
class Item:
    sku: str = ""; price: int = 0

@replicated(OPTIONS)
class Shop:
    def __init__(self): self.items = {}
    def add(self, sku, price): self.items[sku] = Item(sku=sku, price=price)
    def price(self, sku): return self.items[sku].price
    # more
"""

REORDERED = ('sku: str = ""; price: int = 0', 'price: int = 0; sku: str = ""')


def method(text: str) -> tuple[str, str]:
    """The edit that adds a line to the class."""
    return "# more", f"{text}\n    # more"


BROKEN = method("def upgrade(self, old): self.items.clear(); self.itmes")


def deploy(folder: Path, options: str, *edits: tuple[str, str], name: str = "shop") -> Any:
    """Imports `SHOP` with those options of `@replicated` and those replacements, and bundles its class."""
    text = SHOP
    for old, new in edits:
        assert old in text
        text = text.replace(old, new)
    file = Path(tempfile.mkdtemp(dir=folder), f"{name}.py")
    file.write_text(text.replace("OPTIONS", options), encoding="utf-8")
    spec = importlib.util.spec_from_file_location(name, file)
    assert spec is not None
    assert spec.loader is not None
    module = sys.modules[name] = importlib.util.module_from_spec(spec)
    try:
        spec.loader.exec_module(module)
        (cls,) = (value for value in vars(module).values() if hasattr(value, "_shared_info"))
        assert cls._shared_info.digest
        assert cls._shared_info.released_digest
    finally:
        del sys.modules[name]
    return cls
