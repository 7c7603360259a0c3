# SPDX-License-Identifier: Apache-2.0
"""Stored records gain the default of a field that is added to their class."""

from pathlib import Path

import pytest

from tests.replicas.classes.harness import Replica, module_of

TEXT = """
from dataclasses import dataclass, field
from typing import NamedTuple
import attrs
{head}
    number: int
    {field}

class It:
    def __init__(self, count): self.jobs = {{n: [Job(number=n)] for n in range(count)}}
    def tag(self): self.jobs[0][0].tags.append("a")
    def tags(self): return [list(job.tags) for job, in self.jobs.values()]
    {upgrade}
"""

FACTORY = "tags: list = field(default_factory=list)"
RECORDS = {
    "dataclass": ("@dataclass\nclass Job:", FACTORY),
    "frozen with slots": ("@dataclass(frozen=True, slots=True)\nclass Job:", FACTORY),
    "attrs": ("@attrs.define\nclass Job:", "tags: list = attrs.Factory(list)"),
    "pydantic": ("import pydantic\nclass Job(pydantic.BaseModel):", "tags: list = []"),
}


def edited(head: str, field: str, folder: Path, count: int = 2, upgrade: str = "") -> Replica:
    """An object that was stored before its records had that field."""
    old = module_of(TEXT.format(head=head, field="", upgrade=""), folder)
    replica = Replica(old.It, count)
    replica.say(replica.handle, ".jobs")
    new = module_of(TEXT.format(head=head, field=field, upgrade=upgrade), folder)
    replica.bring(new.It, 2 if upgrade else 1)
    replica.handle = replica.attach(count)
    return replica


@pytest.mark.parametrize("kind", RECORDS)
@pytest.mark.deep  # needs the `dev` extra
def test_each_record_gains_its_own_default(kind: str, tmp_path: Path) -> None:
    if kind == "pydantic":
        pytest.importorskip("pydantic")
    replica = edited(*RECORDS[kind], tmp_path)
    replica.call("tag")
    assert replica.call("tags") == [["a"], []]


@pytest.mark.parametrize("head", ["@dataclass(slots=True)\nclass Job:", "class Job(NamedTuple):"])
def test_record_without_dict_gains_plain_default(head: str, tmp_path: Path) -> None:
    assert edited(head, "tags: tuple = (1,)", tmp_path).call("tags") == [[1], [1]]


def test_new_first_field_does_not_take_value_of_another(tmp_path: Path) -> None:
    text = TEXT.format(head="@dataclass(frozen=True, slots=True, kw_only=True)\nclass Job:", field="", upgrade="")
    replica = Replica(module_of(text, tmp_path).It, 2)
    replica.say(replica.handle, ".jobs")
    replica.bring(module_of(text.replace("number: int", "tags: tuple = (7,); number: int"), tmp_path).It)
    assert replica.call("tags") == [[7], [7]]


@pytest.mark.parametrize("upgrade", ["", "def upgrade(self, old): pass"])
def test_defaults_in_large_dict_are_stored(upgrade: str, tmp_path: Path) -> None:
    replica = edited(*RECORDS["dataclass"], tmp_path, count=1000, upgrade=upgrade)
    replica.call("tag")
    assert replica.object("it").pickled.tables
    replica.again()
    assert replica.call("tags") == [["a"], *[[]] * 999]
