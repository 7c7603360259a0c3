# SPDX-License-Identifier: Apache-2.0
"""Edits of a class `Item` whose instances are stored, and a program that stores or reads them with any release.

Run as a script, it stores each edit's first version, reads that with the second, and pickles the results to a file.
"""

import pickle
import sys
from enum import Enum, Flag
from pathlib import Path
from typing import Any, NamedTuple

from dthreading.objects.bundling.bundler import pack
from dthreading.wire.classes.data import DataCodec
from replicas.classes.library import Clock
from replicas.classes.worker import Worker
from replicas.classes.worker_messages import CallOutcome, Change, Done, Stored, Tag, unpack
from tests.replicas.classes.harness import call_message, module_of

try:
    from replicas.objects.user_object import PickledState
except ModuleNotFoundError:  # this file also runs with release 0.5.0
    from replicas.objects.kinds.pickled_state import PickledState

TEXT = """
from collections import namedtuple
from dataclasses import dataclass
from enum import Enum, Flag, IntEnum, IntFlag, StrEnum, auto
from typing import NamedTuple
import attrs, pydantic
{item}

class Shop:
    def __init__(self): self.items = []
    def add(self): self.items.append({made})
    def read(self):
        (item,) = self.items
        assert isinstance(item, Item)
        return {read}
"""


class Edit(NamedTuple):
    before: str
    after: str
    read: str
    expected: object
    """None if the edit is refused."""
    says: str = ""
    """A part of the refusal."""
    made: str = "Item(sku='tea', price=250)"


HEADS = {
    "dataclass": "@dataclass\nclass Item:",
    "frozen": "@dataclass(frozen=True)\nclass Item:",
    "slots": "@dataclass(slots=True)\nclass Item:",
    "frozen slots": "@dataclass(frozen=True, slots=True)\nclass Item:",
    "named tuple": "class Item(NamedTuple):",
    "attrs": "@attrs.define\nclass Item:",
    "attrs without slots": "@attrs.frozen(slots=False)\nclass Item:",
    "pydantic": "class Item(pydantic.BaseModel):",
}
FIELDS = {"sku": "sku: str = ''", "price": "price: int = 0", "cost": "cost: int = 0", "tax": "tax: int = 7"}
VALUES = {"sku": "tea", "price": 250, "cost": 0, "tax": 7}


def record(kind: str, fields: str) -> str:
    return HEADS[kind] + "".join(f"\n    {FIELDS[name]}" for name in fields.split())


def record_edit(kind: str, fields: str, new_kind: str = "") -> Edit:
    read = "[" + ", ".join(f"item.{name}" for name in fields.split()) + "]"
    return Edit(record(kind, "sku price"), record(new_kind or kind, fields), read, [*map(VALUES.get, fields.split())])


def renaming(kind: str, fields: str) -> Edit:
    """`price` goes, and `cost` comes."""
    edit = record_edit(kind, fields)
    is_positional = kind in {"frozen slots", "named tuple"}
    if is_positional and fields == "sku cost":
        return edit._replace(expected=None, says="the stored price would be read as cost")
    if is_positional or kind == "slots":
        return edit._replace(expected=None, says="Item.price may have been removed, or renamed to cost")
    return edit._replace(expected=None, says="the stored price would be read as removed, and cost as new")


def conversion(kind: str, new_kind: str) -> Edit:
    edit = record_edit(kind, "tax price sku", new_kind)
    if new_kind == "named tuple" and kind not in {"frozen", "attrs without slots"}:
        return edit._replace(expected=None, says="cannot become a named tuple")
    return edit


def enum(members: str, base: str = "Enum") -> str:
    lines = (name if "=" in name else f"{name} = auto()" for name in members.split())
    return f"class Item({base}):" + "".join(f"\n    {line}" for line in lines)


def enum_edit(members: str, expected: str | None, says: str = "", *, old: str = "A B C", base: str = "Enum") -> Edit:
    return Edit(enum(old, base), enum(members, base), "item.name", expected, says, made="Item.B")


OWN_STATE = """class Item:
    __slots__ = {}
    def __init__(self, sku, price): self.sku, self.price = sku, price
    def __getstate__(self): return [self.sku, self.price]
    def __setstate__(self, state): self.sku, self.price = state"""
ORDINARY = "class Item:\n    def __init__(self, sku, price): self.sku, self.price = sku, price"
DERIVED = (
    record("frozen slots", "sku").replace("Item", "Base")
    + "{}\n"
    + record("frozen slots", "price").replace("Item", "Item(Base)")
)
NEW_FIELDS = ("sku price tax", "sku tax price", "price sku", "price", "sku")

EDITS = {
    **{f"{kind}: {fields}": record_edit(kind, fields) for kind in HEADS for fields in NEW_FIELDS},
    **{f"{kind}: {fields}": renaming(kind, fields) for kind in HEADS for fields in ("sku cost", "cost sku")},
    **{f"{kind} to {new}": conversion(kind, new) for kind in HEADS for new in HEADS if new != kind},
    "ordinary class to frozen slots": Edit(ORDINARY, record("frozen slots", "price sku"), "item.price", 250),
    "named tuple to ordinary class": Edit(record("named tuple", "sku price"), ORDINARY, "item.price", 250),
    "field of base class": Edit(DERIVED.format(""), DERIVED.format("\n    tax: int = 7"), "item.price", 250),
    "own state": Edit(OWN_STATE.format("'sku', 'price'"), OWN_STATE.format("'price', 'sku'"), "item.price", 250),
    "namedtuple()": Edit(
        "Item = namedtuple('Item', 'sku price')", "Item = namedtuple('Item', 'price sku')", "item.price", 250
    ),
    "required field": Edit(
        record("named tuple", "sku price"), "Item = namedtuple('Item', 'tax sku price')", "item.price", None, "tax"
    ),
    "enum: last member": enum_edit("A B C D", "B"),
    "enum: first member": enum_edit("D A B C", "B"),
    "enum: reordered": enum_edit("B C A", "B"),
    "enum: other member removed": enum_edit("B C", "B"),
    "enum: stored member removed": enum_edit("A C", None, "Item.B is stored, but is gone"),
    "enum: renamed": enum_edit("A X C", None, "the stored B would be read as X"),
    "enum: renamed and moved": enum_edit("D A X C", None, "Item.B is stored, but is gone"),
    "enum: renamed with alias": enum_edit("D A X C B=X", "X"),
    "enum: to written values": enum_edit("A='a' B='b' C='c'", "B"),
    "enum: to auto": enum_edit("A B", "B", old="A=2 B=1"),
    "enum: written values reordered": enum_edit("B=2 A=1", "B", old="A=1 B=2"),
    "enum: written values swapped": enum_edit("A=2 B=1", None, "read by value", old="A=1 B=2"),
    "enum: written value changed": enum_edit("A=1 B=3", "B", old="A=1 B=2"),
    "IntEnum": enum_edit("D A B C", "B", base="IntEnum"),
    "StrEnum": enum_edit("D C A B", "B", base="StrEnum"),
    "Flag": enum_edit("D A B C", "A|C", base="Flag")._replace(made="Item.A | Item.C"),
    "IntFlag": enum_edit("D A B C", "A|64", base="IntFlag")._replace(made="Item.A | 64"),
    "Enum()": Edit("Item = Enum('Item', 'A B')", "Item = Enum('Item', ['B', 'A'])", "item.name", "B", made="Item.B"),
}


def program_of(edit: Edit, item: str, folder: Path) -> bytes:
    """The encoded program with that source of `Item`. All are in one module, as the versions of a class are."""
    program = pack(module_of(TEXT.format(item=item, made=edit.made, read=edit.read), folder).Shop).program
    return program._replace(
        name="app.Shop", parts=tuple(part._replace(module="app") for part in program.parts)
    ).encode()


def call(stored: Stored, method: str) -> tuple[Any, str, Stored]:
    """Calls a method in a new worker. Returns its result or None, its error or "", and the object afterwards."""
    worker = Worker(Clock(lambda: 0.0), lambda *_: None)
    worker.step((Tag.LOAD, 1, 0, stored))
    worker.step(call_message(1, 1, method))
    done = worker.take()
    assert isinstance(done, Done)
    if done.change:
        state, change = PickledState(stored.image), Change(*unpack(done.change))
        state.apply(change)
        stored = stored._replace(image=state.image, written_by=change.written_by)
    ((outcome, _, answer),) = done.steps
    if outcome == CallOutcome.ANSWERED and type(answer) is bytes:
        return DataCodec({}).loads(answer), "", stored
    return None, str(answer), stored


def store_and_read(edit: Edit, folder: Path) -> tuple[Stored, bytes, object]:
    """Returns the object that the first version has stored, the second version, and what that reads."""
    before, after = program_of(edit, edit.before, folder), program_of(edit, edit.after, folder)
    _, error, stored = call(Stored("it", before, 1, DataCodec({}).dumps([[], {}]), (0, ""), b"", {}, (), (), ()), "add")
    assert not error, (edit, error)
    result, _, _ = call(stored._replace(program=after, version=2), "read")
    return stored, after, result


if __name__ == "__main__":
    # The first releases of Python 3.11 pickle members by name, and all later ones like this.
    Enum.__reduce_ex__ = Flag.__reduce_ex__ = lambda member, _: (type(member), (member.value,))
    file = Path(sys.argv[1])
    file.write_bytes(pickle.dumps({name: store_and_read(edit, file.parent) for name, edit in EDITS.items()}))
