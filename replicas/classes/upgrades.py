# SPDX-License-Identifier: Apache-2.0
"""Reads the stored state of an object after its class has been edited.

A *program* is the source of a replicated class with the user's code that it needs, and a *record* is any of its classes
that has fields. After a deploy, the new program loads what the old one has pickled.

`pickle` stores named tuples and frozen dataclasses with slots by position, and members of enums by value. The *place*
of a field is its position, and that of a member its value. If `Point(x, y)` is edited to `Point(y, x)`, the places
move, and `pickle` alone would silently swap the stored values.

`edits_between` finds such differences between two programs. Where `pickle` would fail or misread, `TranslatingReader`
*translates* the state by the names that its fields and members had in the program that wrote it. If an edit could mean
either a renaming or a removal, it refuses to guess. `worker` uses the same edits to judge whether programs of the old
version may still call.

The stored form stays that of `pickle`, since earlier releases must read it. It is translated once, when an edited class
first loads it.
"""

import ast
import dataclasses
import gc
import io
import pickle
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from enum import Enum, Flag, auto
from functools import cache, lru_cache
from types import FunctionType, MemberDescriptorType
from typing import Any, ClassVar, Final

from dthreading.wire.classes import pickled
from dthreading.wire.classes.data import Default, complete, field_defaults, parts_of
from dthreading.wire.classes.instance_parts import ATOMS, begun, filled, set_directly
from dthreading.wire.classes.syntax_trees import decode_tree
from replicas.classes.class_loader import LoadedProgram
from replicas.classes.tables import Table

# --- Comparing how two programs store their records and enums

_PAIRS_CACHED: Final = 64
"""The pairs of programs whose edits are cached. That is enough for all former versions of two classes."""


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
"""The form of a class, by the package that supplies its `__setstate__`."""

_POSITIONAL: Final = frozenset({Form.TUPLE, Form.LIST})
_WITH_ANY_ATTRIBUTES: Final = frozenset({Form.DICT, Form.PYDANTIC})


class _Loading(Enum):
    """The behavior of `pickle` alone when it loads an instance of the old form into the new class."""

    BY_ANY_NAME = auto()
    """`pickle` sets the attributes by name, and accepts any name."""
    BY_FIELD = auto()
    """`pickle` sets the fields by name, but may fail if one has moved or is gone."""
    BY_POSITION = auto()
    """`pickle` sets the fields by position, so a field that has moved gets another's value."""
    MAY_FAIL = auto()
    """`pickle` may fail, but gives no value to the wrong field."""
    MISREADS = auto()
    """`pickle` may give values to the wrong fields."""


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
    """Whether `pickle` alone may misread the stored values, or fail to load them."""
    breaks_calls: bool
    """Whether a program may misread the instances that the other version sends."""
    ambiguity: str
    """A message that says how an ambiguous edit would be read. It is empty for any other edit."""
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
        """Says which removed names would be read as added ones, since they have the same place; "" if none would."""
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
        self.ambiguity = ""
        if is_ambiguous and self.old_form in _POSITIONAL:
            self.ambiguity = self._describe_renamings()
        if is_ambiguous and not self.ambiguity:
            gone, added = " and ".join(self.gone), " and ".join(self.added)
            self.ambiguity = f"in {self.name}, the stored {gone} would be read as removed, and {added} as new"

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
    """An edit of an enum.

    If the enum `is_automatic`, as with `auto()`, stored members follow their names. Values that the user has written
    out are taken to be intended.
    """

    def __init__(self, before: Any, after: Any, *, is_automatic: bool) -> None:
        super().__init__(before, after)
        self._moved = [name for name in self._moved if not _is_alias(before, name)]
        self.is_misread = self.needs_translation = is_automatic and bool(self._moved)
        self.ambiguity = self._describe_renamings()
        self.breaks_calls = bool(self._moved or self.ambiguity)
        if self._moved and not is_automatic:
            # Release 0.5.0 may have stored the members of another enum of the same name.
            if not self.gone and not any(_may_accept(after, self._old[name]) for name in self._moved):
                self.needs_translation = True
            else:
                self.is_read_by_value = True
                self.ambiguity = f"{self.name}.{self._moved[0]} has another value, and members would be read by value"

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
    """Returns the edits that affect stored or sent instances, by the class that `old` has."""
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
    return {edit.before: edit for edit in edits if edit.needs_translation or edit.breaks_calls or edit.ambiguity}


def misread_in_calls(old: LoadedProgram, new: LoadedProgram) -> list[str]:
    """Returns the names of the classes that `new` would misread in the arguments of `old`: named tuples and flags."""
    edits = edits_between(old, new).values()
    return [old.names[id(edit.before)] for edit in edits if edit.is_misread and issubclass(edit.before, tuple | Flag)]


@lru_cache(_PAIRS_CACHED)
def nested_again(old: LoadedProgram, new: LoadedProgram) -> dict[str, str]:
    """Returns the names in `new` of the nested classes that `old` has as globals, since a constant refers to them.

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
    """Returns the form in which `pickle` stores the instances of the class."""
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
    """Returns the place of each field or member, by its name."""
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


# --- Adding new fields to stored records


def add_new_fields(state: object) -> None:
    """Gives all records that are reachable from `state` the defaults of the fields that they lack."""
    defaults_of: Callable[[type], dict[str, Default]] = cache(field_defaults)
    for value in reachable(state):
        complete(value, defaults_of(type(value)))
        if isinstance(value, Table):
            value.tracker.touch_all()  # so that changed entries are stored again


def reachable(state: object) -> Iterator[object]:
    """Yields `state` and the objects that it refers to, apart from atoms and code."""
    return parts_of(state, _referents)


@contextmanager
def completing_keys(classes: Iterable[type]) -> Iterator[None]:
    """Patches the `__hash__` of these classes for the duration of the block, so that it first completes the record.

    Unpickling hashes set members and dict keys before `add_new_fields` can run. An incomplete record would raise then,
    or be filed under a hash that changes afterwards.
    """
    defaults_of: Callable[[type], dict[str, Default]] = cache(field_defaults)
    hashes = {cls: vars(cls)["__hash__"] for cls in classes if isinstance(vars(cls).get("__hash__"), FunctionType)}

    def completing(original: Callable[[object], int]) -> Callable[[object], int]:
        def complete_and_hash(record: object) -> int:
            complete(record, defaults_of(type(record)))
            return original(record)

        return complete_and_hash

    for cls, original in hashes.items():
        type.__setattr__(cls, "__hash__", completing(original))
    try:
        yield
    finally:
        for cls, original in hashes.items():
            type.__setattr__(cls, "__hash__", original)


def _referents(value: object) -> list[object]:
    """Returns the objects that `value` refers to. For a table these are its keys and values, without its tracker."""
    if isinstance(value, Table):
        return [part for entry in value.base.items(value) for part in entry]
    return gc.get_referents(value)


# --- Translating stored state


class AmbiguousEdit(Exception):
    """The state loads, but may have another meaning in the edited class. The message says what to do."""


class TranslatingReader:
    """Loads one object's pickles, which `writer` has written, for the program `loaded`.

    `upgrades` says that `upgrade()` will run. Up to release 0.5.0 that had to move shifted values itself, so they are
    then translated only if the class asks for it.
    """

    def __init__(self, writer: LoadedProgram, loaded: LoadedProgram, *, upgrades: bool) -> None:
        self._writer = writer
        self._loaded = loaded
        self._edits = edits_between(writer, loaded)
        self._nested = nested_again(writer, loaded)
        by_name = loaded.options.by_name
        self._upgrades = upgrades
        self._is_undecided = upgrades and by_name is None
        self._translated: dict[type, Edit] = {}
        if by_name is not False and not self._is_undecided:
            self._translated = {cls: edit for cls, edit in self._edits.items() if edit.needs_translation}
        self._origins: dict[type, type] = {}
        """For each present class that the state has named so far, the class of `writer` that it replaces."""
        self._active: dict[type, Edit] = {}
        """The edits by which instances are translated, by their present class."""
        self._edits_seen: dict[Edit, None] = {}
        """The edits of the classes that the state has named so far."""

    def loads(self, data: bytes, find: Callable[[str], object]) -> Any:
        """Loads a pickle as `pickled.loads` does, and translates the instances of edited classes."""

        def find_and_note(name: str) -> object:
            found = find(self._nested.get(name, name))
            if isinstance(found, type) and name in self._writer.classes:
                self._note_class(self._writer.classes[name], found)
            return found

        if not self._translated:
            return pickled.loads(data, find_and_note)
        file = io.BytesIO(data)
        unpickler = _Unpickler(file, find_and_note, self._active)
        value = unpickler.load()
        while file.tell() < len(data):
            unpickler.load()
        return value

    def _note_class(self, before: type, after: type) -> None:
        """Notes a stored class. Two that have become one cannot be translated, since their instances look alike."""
        if before in self._edits:
            self._edits_seen[self._edits[before]] = None
        first = self._origins.setdefault(after, before)
        edits = [self._translated[cls] for cls in (first, before) if cls in self._translated]
        if first is before:
            if edits:
                self._active[after] = self._translated[before]
        elif any(edit.is_misread for edit in edits):
            raise ValueError(
                f"the stored {first.__name__} and {before.__name__} cannot both be read as {after.__name__}: keep both"
                " in this version, and convert them in upgrade()"
            )
        else:  # `pickle` alone reads both correctly, or fails
            self._translated.pop(first, None)
            self._active.pop(after, None)

    def rename_private_attributes(self, state: object) -> None:
        """Updates attributes such as `self.__total`, whose stored names contain the former name of their class."""
        if self._writer.options.renamed == self._loaded.options.renamed:
            return
        for name, before in self._writer.classes.items():
            after = self._loaded.classes.get(name, before)
            if after.__name__ != before.__name__:
                old, new = (f"_{cls.__name__.lstrip('_')}__" for cls in (before, after))
                for value in reachable(state):
                    if after in type(value).__mro__ and type(value).__dictoffset__:
                        _replace_prefix(vars(value), old, new)

    def check_meaning(self) -> None:
        """Raises AmbiguousEdit if the state that was loaded may have been misread, and the class has not decided."""
        by_name = self._loaded.options.by_name
        for edit in self._edits_seen:
            if self._is_undecided and edit.is_misread:
                raise AmbiguousEdit(
                    f"the stored values of {edit.name} have moved, and upgrade() would get them in their old places:"
                    " pass by_name=True to @replicated, or by_name=False if upgrade() moves them itself"
                )
            is_decided = self._upgrades and (by_name is False or (by_name and not edit.is_read_by_value))
            if edit.ambiguity and not is_decided:
                raise AmbiguousEdit(
                    f"{edit.ambiguity}. Keep the old names and values. Or else raise the version, convert what is"
                    " stored in upgrade(), and confirm that with by_name=False in @replicated"
                )

    def warnings(self, stored_digest: str) -> Iterator[str]:
        """Yields a warning for each class that was read by names which may not be those that it was stored with."""
        for edit in self._edits_seen:
            if edit.is_misread and edit.before in self._translated and stored_digest != self._writer.digest:
                yield (
                    f"the class that stored {edit.name} was not kept, so its values are read by the names"
                    " that they had in a later version"
                )

    def hint(self) -> str:
        """Returns an ending for the message of a failure that `by_name=True` might prevent, and otherwise ""."""
        for edit in self._edits_seen:
            if self._is_undecided and edit.needs_translation:
                return f"; to read the stored {edit.name} by name, pass by_name=True to @replicated"
        return ""


def _replace_prefix(attributes: dict[str, object], old: str, new: str) -> None:
    for name in [name for name in attributes if name.startswith(old)]:
        attributes[new + name.removeprefix(old)] = attributes.pop(name)


class _Unpickler(pickle._Unpickler):  # noqa: SLF001 - the one in C has no hooks for these steps
    """Translates the instances of edited classes.

    Patching the classes instead would also affect the instances that users' pickling hooks make.
    """

    stack: list[Any]

    def __init__(self, file: io.BytesIO, find: Callable[[str], object], edits: dict[type, Edit]) -> None:
        super().__init__(file)
        self._find = find
        self._edits = edits

    def find_class(self, module: str, name: str) -> object:
        found = super().find_class(module, name)
        return self._find if found is pickled.known else found

    def _run_standard(self, opcode: bytes) -> None:
        super().dispatch[ord(opcode)](self)  # type: ignore[arg-type]

    def _reduce(self) -> None:
        """Calls a function: an enum, or one of those that restore a decomposed instance."""
        function, arguments = self.stack[-2:]
        if isinstance(function, type) and isinstance(edit := self._edits.get(function), EnumEdit):
            self.stack[-2:] = [function(edit.present_value(*arguments))]
        elif function is begun and isinstance(edit := self._edits.get(arguments[0]), RecordEdit):
            _, _, early = arguments
            self.stack[-2:] = [_make_record(edit, early)]
        elif function is filled and isinstance(edit := self._edits.get(type(arguments[0])), RecordEdit):
            record, (attributes, _) = arguments
            fields = attributes | attributes.get("__dict__", {})
            fields.pop("__dict__", None)
            _set_fields(edit, record, fields)
            self.stack[-2:] = [None]
        else:
            self._run_standard(pickle.REDUCE)

    def _new(self) -> None:
        """Makes an instance, which is empty unless it was stored as a named tuple."""
        cls, arguments = self.stack[-2:]
        edit = self._edits.get(cls)
        if not isinstance(edit, RecordEdit) or edit.old_form is not Form.TUPLE:
            self._run_standard(pickle.NEWOBJ)
        elif edit.is_misread:
            self.stack[-2:] = [_make_record(edit, edit.name_values(arguments))]
        else:  # the last fields may have been removed
            self.stack[-2:] = [cls.__new__(cls, *arguments[: len(cls._fields)])]

    def _build(self) -> None:
        """Gives an instance its state."""
        record, state = self.stack[-2:]
        edit = self._edits.get(type(record))
        if not isinstance(edit, RecordEdit) or edit.old_form is Form.TUPLE:
            self._run_standard(pickle.BUILD)
        else:
            _set_fields(edit, record, _fields_in(edit, state))
            self.stack.pop()

    dispatch: ClassVar[Any] = pickle._Unpickler.dispatch | {  # noqa: SLF001
        ord(pickle.REDUCE): _reduce,
        ord(pickle.NEWOBJ): _new,
        ord(pickle.BUILD): _build,
    }


def _fields_in(edit: RecordEdit, state: Any) -> dict[str, object]:
    """Returns the fields, by name, in a result of the former class's `__getstate__`."""
    if edit.old_form is Form.PYDANTIC:
        extra = state.get("__pydantic_extra__") or {}
        private = state.get("__pydantic_private__") or {}
        return {**state["__dict__"], **extra, **private}
    if isinstance(state, dict):
        return state
    if edit.old_form in {Form.DICT, Form.SLOTS}:
        attributes, slots = state
        return {**(attributes or {}), **slots}
    return edit.name_values(state)


def _make_record(edit: RecordEdit, fields: dict[str, object]) -> object:
    if edit.new_form is Form.TUPLE:
        return edit.after.__new__(edit.after, **fields)
    record = object.__new__(edit.after)
    _set_fields(edit, record, fields)
    return record


def _set_fields(edit: RecordEdit, record: Any, fields: dict[str, object]) -> None:
    cls = edit.after
    if edit.new_form is Form.TUPLE:
        raise ValueError(f"the stored {edit.name} cannot become a named tuple: convert it to a new class in upgrade()")
    if edit.new_form is Form.ATTRS:
        record.__setstate__(fields)
        return
    if edit.new_form is Form.PYDANTIC:
        record.__setstate__(cls.model_construct(**fields).__getstate__())
        return
    for name, value in fields.items():
        if name in edit.gone and not cls.__dictoffset__:
            edit.check_removal()
        else:
            set_directly(record, name, value)
