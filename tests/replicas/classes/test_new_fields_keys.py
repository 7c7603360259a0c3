# SPDX-License-Identifier: Apache-2.0
"""Stored records gain a new field also if they are in a set, or are the keys of a dict."""

from pathlib import Path

import pytest

from tests.replicas.classes.harness import Replica, module_of

TEXT = """
from dataclasses import dataclass, field
import attrs
{head}
    number: int
    {field}

class It:
    def __init__(self, count):
        self.seen = {{Job(number=0)}}
        self.results = {{Job(number=n): n for n in range(count)}}
    def find(self): return Job(number=0) in self.seen, self.results[Job(number=1)]
"""

RECORDS = {
    "slots": ("@dataclass(frozen=True, slots=True)\nclass Job:", "tries: int = 3"),
    "factory": ("@dataclass(frozen=True)\nclass Job:", "tags: tuple = field(default_factory=tuple)"),
    "attrs": ("@attrs.frozen\nclass Job:", "tries: int = 3"),
    "pydantic": ("import pydantic\nclass Job(pydantic.BaseModel, frozen=True):", "tries: int = 3"),
}


@pytest.mark.parametrize("count", [2, 600])
@pytest.mark.parametrize("kind", RECORDS)
@pytest.mark.deep  # needs the `dev` extra
def test_hashed_record_is_found_after_new_field(kind: str, count: int, tmp_path: Path) -> None:
    if kind == "pydantic":
        pytest.importorskip("pydantic")
    head, field = RECORDS[kind]
    replica = Replica(module_of(TEXT.format(head=head, field=""), tmp_path).It, count)
    assert replica.call("find") == (True, 1)
    replica.bring(module_of(TEXT.format(head=head, field=field), tmp_path).It)
    replica.handle = replica.attach(count)
    assert replica.call("find") == (True, 1)
    replica.again()
    assert replica.call("find") == (True, 1)
