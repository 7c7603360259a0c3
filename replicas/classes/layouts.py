# SPDX-License-Identifier: Apache-2.0
"""Compares how two versions of a program store their records and enums.

`pickle` stores named tuples and frozen dataclasses with slots by position, and members of enums by value. The *place*
of a field is its position, and that of a member its value.

A *program* is the source of a replicated class with the user's code that it needs, and a *record* is any of its classes
that has fields. After a deploy, the new program loads what the old one has pickled. Where `pickle` alone would fail or
misread that, `former_state` *translates* it, by the `Edit` that this module finds. `serving` uses the same edits to
judge whether programs of the old version may still call.
"""

import ast
import dataclasses
from collections.abc import Iterator, Sequence
from enum import Enum, Flag, auto
from functools import lru_cache
from types import MemberDescriptorType
from typing import Any, Final

from dthreading.wire.classes.instance_parts import ATOMS
from dthreading.wire.classes.syntax_trees import decode_tree
from replicas.classes.class_loader import LoadedProgram

__all__ = ["Edit", "EnumEdit", "Form", "RecordEdit", "edits_between", "misread_in_calls", "nested_again"]

_PAIRS_CACHED: Final = 64
"""Enough for all former versions of two classes."""


class Form(Enum):
    """How `pickle` stores the instances of a class."""

    DICT = auto()
    SLOTS = auto()
    TUPLE = auto()
    """A named tuple."""
    LIST = auto()
    """A frozen dataclass with slots."""
    ATTRS = auto()
    """An attrs class with slots. Its state is a dict, or a tuple before attrs 22.2."""
    PYDANTIC = auto()
    OWN = auto()
    """The class controls its own pickling, or has contents besides attributes."""


_FORM_BY_PACKAGE: Final = {"dataclasses": Form.LIST, "attr": Form.ATTRS, "pydantic": Form.PYDANTIC}
"""By the package that supplies `__setstate__`."""

_POSITIONAL: Final = frozenset({Form.TUPLE, Form.LIST})
_WITH_ANY_ATTRIBUTES: Final = frozenset({Form.DICT, Form.PYDANTIC})


class _Loading(Enum):
    """What `pickle` alone does when it loads an instance of the old form into the new class."""

    BY_ANY_NAME = auto()
    """It sets the attributes by name, and accepts any."""
    BY_FIELD = auto()
    """It sets the fields by name, but may fail if one has moved or is gone."""
    BY_POSITION = auto()
    """It sets the fields by position, so a field that has moved gets another's value."""
    MAY_FAIL = auto()
    """It may fail, but gives no value to the wrong field."""
    MISREADS = auto()
    """It may give values to the wrong fields."""


_BY_ANY_NAME, _BY_FIELD, _BY_POSITION, _MAY_FAIL, _MISREADS = _Loading

# fmt: off
_NEW_FORMS: Final = (
                    Form.DICT,    Form.SLOTS, Form.ATTRS, Form.TUPLE,   Form.LIST,    Form.PYDANTIC,
)
_LOADING: Final = {
    Form.DICT:     (_BY_ANY_NAME, _MAY_FAIL,  _MAY_FAIL,  _MISREADS,    _MISREADS,    _MISREADS),
    Form.SLOTS:    (_MAY_FAIL,    _BY_FIELD,  _MISREADS,  _MISREADS,    _MISREADS,    _MISREADS),
    Form.ATTRS:    (_MAY_FAIL,    _MAY_FAIL,  _BY_FIELD,  _MISREADS,    _MISREADS,    _MISREADS),
    Form.TUPLE:    (_MISREADS,    _MISREADS,  _MISREADS,  _BY_POSITION, _MISREADS,    _MISREADS),
    Form.LIST:     (_MISREADS,    _MISREADS,  _MISREADS,  _MISREADS,    _BY_POSITION, _MISREADS),
    Form.PYDANTIC: (_MISREADS,    _MISREADS,  _MISREADS,  _MISREADS,    _MISREADS,    _BY_ANY_NAME),
}
"""A row for each old form, and a column for each of the `_NEW_FORMS`. A class of the form OWN is never translated.

From SLOTS to ATTRS is misread because attrs takes the pair in which slots are stored for its first two fields' values.
"""
# fmt: on


class Edit:
    """The difference between two versions of one class."""

    is_misread: bool
    """Whether `pickle` alone may give stored values to the wrong fields or members."""
    needs_translation: bool
    """Whether it may do that, or fail."""
    breaks_calls: bool
    """Whether a program may misread the instances that the other version sends."""
    doubt: str
    """How an ambiguous edit would be read; empty for any other."""
    is_read_by_value = False
    """Whether members have other values, and do not follow their names even with `by_name=True`."""

    def __init__(self, before: Any, after: Any) -> None:
        self.before = before
        self.after = after
        self.name: str = after.__name__
        self._old = _places(before)
        self._new = _places(after)
        self.gone = [name for name in self._old if name not in self._new]
        self.added = [name for name in self._new if name not in self._old]
        self._moved = [name for name, place in self._old.items() if self._new.get(name, place) != place]

    def _describe_renamings(self) -> str:
        added = {self._new[name]: name for name in self.added}
        pairs = [f"{name} would be read as {added[self._old[name]]}" for name in self.gone if self._old[name] in added]
        return f"in {self.name}, the stored {' and '.join(pairs)}" if pairs else ""


class RecordEdit(Edit):
    """An edit of a class with fields."""

    def __init__(self, before: Any, after: Any) -> None:
        super().__init__(before, after)
        self.old_form = _form(before)
        self.new_form = _form(after)
        loading = _LOADING[self.old_form][_NEW_FORMS.index(self.new_form)]
        self.is_misread = loading is _MISREADS or (loading is _BY_POSITION and bool(self._moved))
        if loading in {_BY_POSITION, _BY_FIELD}:
            self.needs_translation = bool(self._moved or self.gone)
        else:
            self.needs_translation = loading is not _BY_ANY_NAME
        is_ambiguous = bool(self.gone and self.added)  # a field may have been renamed
        has_other_fields = self.old_form not in _WITH_ANY_ATTRIBUTES and bool(self.gone or self.added)
        self.breaks_calls = self.is_misread or is_ambiguous or has_other_fields
        self.doubt = ""
        if is_ambiguous and self.old_form in _POSITIONAL:
            self.doubt = self._describe_renamings()
        if is_ambiguous and not self.doubt:
            gone, added = " and ".join(self.gone), " and ".join(self.added)
            self.doubt = f"in {self.name}, the stored {gone} would be read as removed, and {added} as new"

    def name_values(self, values: Sequence[object]) -> dict[str, object]:
        """Returns the fields of a record that was stored by position. Raises ValueError if that would be a guess."""
        if not self._new:  # it has become an ordinary class
            return dict(zip(self._old, values, strict=False))
        if not self._moved:  # a field may have been renamed in its place
            return dict(zip(self._new, values, strict=False))
        self.check_removal()
        return {name: value for name, value in zip(self._old, values, strict=False) if name in self._new}

    def check_removal(self) -> None:
        """Raises ValueError unless the fields that are gone may be dropped: a new one may be their new name."""
        if self.gone and self.added:
            raise ValueError(
                f"{self.name}.{self.gone[0]} may have been removed, or renamed to {self.added[0]}: keep it in this"
                " version, and copy it in upgrade() if it is needed"
            )


class EnumEdit(Edit):
    """An edit of an enum. Members follow their names if it `is_automatic`; values that the user wrote are meant."""

    def __init__(self, before: Any, after: Any, *, is_automatic: bool) -> None:
        super().__init__(before, after)
        self._moved = [name for name in self._moved if not _is_alias(before, name)]
        self.is_misread = self.needs_translation = is_automatic and bool(self._moved)
        self.doubt = self._describe_renamings()
        self.breaks_calls = bool(self._moved or self.doubt)
        if self._moved and not is_automatic:
            # Release 0.5.0 may have stored the members of another enum of the same name.
            if not self.gone and not any(_may_accept(after, self._old[name]) for name in self._moved):
                self.needs_translation = True
            else:
                self.is_read_by_value = True
                self.doubt = f"{self.name}.{self._moved[0]} has another value, and members would be read by value"

    def present_value(self, stored: Any) -> object:
        """Returns the value of a stored member or combination of flags. Raises ValueError if a member is gone."""
        member = self.before(stored)
        if not isinstance(member, Flag):
            return self._value_of(member)
        value = member.value - sum(flag.value for flag in member)  # an IntFlag keeps bits that have no name
        for flag in member:
            value |= self._value_of(flag)
        return value

    def _value_of(self, member: Enum) -> Any:
        for name, alias in self.before.__members__.items():
            if alias is member and name in self.after.__members__:
                return self.after[name].value
        earlier = list(self._old)[: list(self._old).index(member.name)]
        is_place_new = any(self._new[name] == member.value for name in self.added)
        if is_place_new and set(earlier).isdisjoint(self._moved):
            return member.value  # it was renamed
        raise ValueError(f"{self.name}.{member.name} is stored, but is gone: keep it, or keep its name as an alias")


@lru_cache(_PAIRS_CACHED)
def edits_between(old: LoadedProgram, new: LoadedProgram) -> dict[type, Edit]:
    """The edits that affect stored or sent instances, by the class that `old` has."""
    edits: list[Edit] = []
    for name, before in old.classes.items():
        after = new.classes.get(name)
        if after is None or old.names[id(before)] != name:
            continue
        if issubclass(before, Enum) and issubclass(after, Enum):
            if _places(before) != _places(after):
                is_automatic = _is_automatic(before, old) or _is_automatic(after, new)
                edits.append(EnumEdit(before, after, is_automatic=is_automatic))
        elif Form.OWN not in {_form(before), _form(after)}:
            edits.append(RecordEdit(before, after))
    return {edit.before: edit for edit in edits if edit.needs_translation or edit.breaks_calls or edit.doubt}


def misread_in_calls(old: LoadedProgram, new: LoadedProgram) -> list[str]:
    """The names of the classes that `new` would misread in the arguments of `old`: named tuples and flags."""
    edits = edits_between(old, new).values()
    return [old.names[id(edit.before)] for edit in edits if edit.is_misread and issubclass(edit.before, tuple | Flag)]


@lru_cache(_PAIRS_CACHED)
def nested_again(old: LoadedProgram, new: LoadedProgram) -> dict[str, str]:
    """The names in `new` of the nested classes that `old` has as globals, since a constant refers to them.

    The bundler leaves them nested if their names clash, which releases up to 0.5.0 did not.
    """
    names = {}
    for name, cls in old.classes.items():
        # The bundler binds a class to which a constant refers to the global "$Name": see `bundling/binder.py`.
        is_referred_to = any(vars(module).get(f"${cls.__name__}") is cls for module in old.modules.by_name.values())
        if is_referred_to and name not in new.classes:
            source = dict(_class_sources(old)).get(name)
            match [path for path, other in _class_sources(new) if other == source]:
                case [path]:
                    names[name] = path
    return names


def _class_sources(program: LoadedProgram) -> Iterator[tuple[str, str]]:
    """Yields the dotted name and the code of each class statement, including those in classes."""
    pending: list[tuple[str, ast.AST]] = [(part.module, decode_tree(part.tree)) for part in program.parts]
    for owner, node in pending:  # the list grows meanwhile
        if isinstance(node, ast.ClassDef):
            path = f"{owner}.{node.name}"
            yield path, ast.dump(node)
            pending += [(path, inner) for inner in node.body]


def _is_alias(enum: Any, name: str) -> bool:
    """Whether the name stands for another member, or for a combination of flags."""
    member = enum[name]
    bits = [flag.value for flag in enum if flag in member] if isinstance(member, Flag) else []
    return member.name != name or (len(bits) > 1 and sum(bits) == member.value)


def _may_accept(enum: Any, value: object) -> bool:
    """Whether `enum(value)` may succeed. Flags have `_missing_` too."""
    has_hook = any("_missing_" in vars(base) for base in enum.__mro__ if base is not Enum)
    return has_hook or any(member.value == value for member in enum)


def _form(cls: Any) -> Form:
    if cls.__reduce_ex__ is not object.__reduce_ex__ or cls.__reduce__ is not object.__reduce__:
        return Form.OWN
    if issubclass(cls, tuple):
        is_named = _package_of(cls.__getnewargs__) == "collections"
        return Form.TUPLE if is_named else Form.OWN
    if hasattr(cls, "__setstate__"):
        package = _package_of(cls.__setstate__)
        is_generated = package in _FORM_BY_PACKAGE and _package_of(cls.__getstate__) == package
        return _FORM_BY_PACKAGE[package] if is_generated else Form.OWN
    if cls.__getstate__ is not object.__getstate__ or issubclass(cls, (list, dict, *ATOMS)):
        return Form.OWN
    return Form.SLOTS if _slots(cls) else Form.DICT


def _package_of(function: object) -> str:
    package, _, _ = str(getattr(function, "__module__", "")).partition(".")
    return package


def _slots(cls: type) -> list[str]:
    attributes = (item for base in cls.__mro__ for item in vars(base).items())
    return [name for name, value in attributes if isinstance(value, MemberDescriptorType)]


def _places(cls: Any) -> dict[str, object]:
    """The place of each field or member, by its name."""
    if issubclass(cls, Enum):
        # Other values may be instances of the program's classes, which never equal those of another program.
        members = cls.__members__.items()
        return {name: member.value if type(member.value) in ATOMS else name for name, member in members}
    if hasattr(cls, "_fields") and issubclass(cls, tuple):
        names = list(cls._fields)
    elif dataclasses.is_dataclass(cls):
        names = [field.name for field in dataclasses.fields(cls)]
    elif hasattr(cls, "__attrs_attrs__"):
        names = [field.name for field in cls.__attrs_attrs__]
    elif hasattr(cls, "__pydantic_fields__"):
        names = list(cls.__pydantic_fields__)
    else:
        names = _slots(cls)
    return {name: position for position, name in enumerate(names)}


def _is_automatic(cls: type, program: LoadedProgram) -> bool:
    """Whether the enum uses `auto()`, or is made from names alone, as in `Enum("Size", "SMALL LARGE")`."""
    aliases = {name for name, value in vars(program.modules.by_name[cls.__module__]).items() if value is auto}
    trees = [decode_tree(part.tree) for part in program.parts if part.module == cls.__module__]
    for node in (node for tree in trees for node in ast.walk(tree)):
        match node:
            case ast.ClassDef(name=cls.__name__):
                called = (ast.unparse(inner.func) for inner in ast.walk(node) if isinstance(inner, ast.Call))
                if any(name in aliases or name.endswith(".auto") for name in called):
                    return True
            case ast.Call(args=[ast.Constant(value=cls.__name__), members]):
                has_pairs = any(isinstance(member, ast.Tuple | ast.List) for member in getattr(members, "elts", ()))
                return not has_pairs and not isinstance(members, ast.Dict)
    return False
