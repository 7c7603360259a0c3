# SPDX-License-Identifier: Apache-2.0
"""The defaults of records' fields, for records that another version of their class has made.

A *record* is an instance of a dataclass, an attrs class or a pydantic model. Unpickling does not run `__init__`, so an
old record lacks the fields that its class has gained. To *complete* it is to set those fields to their defaults. attrs
and pydantic are optional, so they are recognised by their attributes and never imported.
"""

import dataclasses
import gc
from collections.abc import Callable, Iterator
from functools import partial
from types import FunctionType, ModuleType
from typing import Any

from dthreading.wire.classes.instance_parts import ATOMS, state_of

__all__ = ["Default", "complete", "field_defaults", "parts_of"]

type Default = Callable[[object], object]
"""Makes a field's default for a record."""


def parts_of(state: object, referents: Callable[[object], list[object]] = gc.get_referents) -> Iterator[object]:
    """Yields `state` and the objects that it refers to, apart from atoms and code."""
    seen = {id(state): state}  # it keeps the objects alive, so that no id is reused
    pending = [state]
    while pending:
        value = pending.pop()
        yield value
        for part in referents(value):
            is_leaf = type(part) in ATOMS or isinstance(part, type | ModuleType | FunctionType)
            if not is_leaf and id(part) not in seen:
                seen[id(part)] = part
                pending.append(part)


def complete(record: object, defaults: dict[str, Default]) -> None:
    """Sets those of the fields in `defaults` that the record lacks."""
    if not defaults:
        return
    attributes = state_of(record)
    for name, default in defaults.items():
        if name not in attributes:
            object.__setattr__(record, name, default(record))


def field_defaults(cls: type) -> dict[str, Default]:
    """The fields of `cls` that have a default, by name; empty unless it is a class of records."""
    return dict([*_dataclass_defaults(cls), *_attrs_defaults(cls), *_pydantic_defaults(cls)])


def _dataclass_defaults(cls: type) -> Iterator[tuple[str, Default]]:
    if not dataclasses.is_dataclass(cls):
        return
    for field in dataclasses.fields(cls):
        if field.default_factory is not dataclasses.MISSING:
            yield field.name, partial(_from_factory, field.default_factory)
        elif field.default is not dataclasses.MISSING:
            yield field.name, partial(_from_value, field.default)


def _attrs_defaults(cls: type) -> Iterator[tuple[str, Default]]:
    for attribute in getattr(cls, "__attrs_attrs__", ()):
        default = attribute.default
        if type(default).__name__ == "_Nothing":  # attrs.NOTHING
            continue
        if not hasattr(default, "takes_self"):  # a plain value, not an attrs.Factory
            yield attribute.name, partial(_from_value, default)
        elif default.takes_self:
            yield attribute.name, default.factory
        else:
            yield attribute.name, partial(_from_factory, default.factory)


def _pydantic_defaults(cls: type) -> Iterator[tuple[str, Default]]:
    for name, info in getattr(cls, "__pydantic_fields__", {}).items():
        if not info.is_required():
            yield name, partial(_from_field_info, info)


def _from_value(default: object, _record: object) -> object:
    return default


def _from_factory(factory: Callable[[], object], _record: object) -> object:
    return factory()


def _from_field_info(info: Any, model: object) -> object:
    return info.get_default(call_default_factory=True, validated_data=vars(model))
