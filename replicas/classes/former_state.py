# SPDX-License-Identifier: Apache-2.0
"""Reads state by the names that its fields and members had in the class that wrote it.

The stored form stays that of `pickle`, since earlier releases must read it. It is translated once, when an edited
class first loads it.
"""

import io
import pickle
from collections.abc import Callable, Iterator
from typing import Any, ClassVar

from dthreading.wire.classes import pickled
from dthreading.wire.classes.instance_parts import begun, filled, set_directly
from replicas.classes.class_loader import LoadedProgram
from replicas.classes.layouts import Edit, EnumEdit, Form, RecordEdit, edits_between, nested_again
from replicas.classes.new_fields import reachable

__all__ = ["AmbiguousEdit", "FormerReader"]


class AmbiguousEdit(Exception):
    """The state loads, but may have another meaning in the edited class. The message names the cure."""


class FormerReader:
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
        """The translations into those classes."""
        self._met: dict[Edit, None] = {}
        """The edits of the classes that the state has named so far."""

    def loads(self, data: bytes, find: Callable[[str], object]) -> Any:
        """As `pickled.loads`."""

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
            self._met[self._edits[before]] = None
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
        for edit in self._met:
            if self._is_undecided and edit.is_misread:
                raise AmbiguousEdit(
                    f"the stored values of {edit.name} have moved, and upgrade() would get them in their old places:"
                    " pass by_name=True to @replicated, or by_name=False if upgrade() moves them itself"
                )
            is_decided = self._upgrades and (by_name is False or (by_name and not edit.is_read_by_value))
            if edit.doubt and not is_decided:
                raise AmbiguousEdit(
                    f"{edit.doubt}. Keep the old names and values. Or else raise the version, convert what is stored in"
                    " upgrade(), and confirm that with by_name=False in @replicated"
                )

    def warnings(self, stored_digest: str) -> Iterator[str]:
        """Yields a warning for each class that was read by names of which it is not known that they are right."""
        for edit in self._met:
            if edit.is_misread and edit.before in self._translated and stored_digest != self._writer.digest:
                yield (
                    f"the class that stored {edit.name} was not kept, so its values are read by the names"
                    " that they had in a later version"
                )

    def hint(self) -> str:
        """An ending for the message of a failure that `by_name=True` might prevent; else an empty string."""
        for edit in self._met:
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
    """The fields in what the former class's `__getstate__` has returned."""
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
