# SPDX-License-Identifier: Apache-2.0
"""Gives the records in a stored state the defaults of the fields that their classes have gained since."""

from __future__ import annotations

import dataclasses
import gc
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import cache, partial
from types import FunctionType, ModuleType
from typing import Any, TypeAlias

from dthreading.wire.classes.instance_parts import ATOMS, state_of
from replicas.classes.tables import Table

__all__ = ["add_new_fields", "completing_keys"]

Default: TypeAlias = Callable[[Any], Any]
"""Makes a field's default for a record."""


def add_new_fields(state: Any) -> None:
    """Completes the instances of dataclasses, attrs classes and pydantic models that `state` refers to."""
    defaults_of: Callable[[type], dict[str, Default]] = cache(lambda cls: dict(_defaults(cls)))
    seen, pending = {id(state): state}, [state]
    while pending:
        value = pending.pop()
        _complete(value, defaults_of(type(value)))
        if isinstance(value, Table):
            value.tracker.touched |= dict.fromkeys(value.tracker.rows)  # so that changed entries are stored again
        for part in _parts(value):
            if (
                type(part) not in ATOMS
                and id(part) not in seen
                and not isinstance(part, type | ModuleType | FunctionType)
            ):
                seen[id(part)] = part
                pending.append(part)


@contextmanager
def completing_keys(classes: Iterable[type]) -> Iterator[None]:
    """While a state is loaded, completes the records of these classes before they are hashed. Otherwise those in sets
    and those that are keys of dicts would raise, or be filed under a hash that changes afterwards.
    """
    defaults_of: Callable[[type], dict[str, Default]] = cache(lambda cls: dict(_defaults(cls)))
    hashes: dict[Any, Any] = {cls: own for cls in classes if isinstance(own := vars(cls).get("__hash__"), FunctionType)}

    def completing(own: Callable[[Any], int]) -> Callable[[Any], int]:
        def hashed(record: Any) -> int:
            _complete(record, defaults_of(type(record)))
            return own(record)

        return hashed

    for cls, own in hashes.items():
        type.__setattr__(cls, "__hash__", completing(own))
    try:
        yield
    finally:
        for cls, own in hashes.items():
            type.__setattr__(cls, "__hash__", own)


def _complete(record: Any, defaults: dict[str, Default]) -> None:
    held = state_of(record) if defaults else {}
    for name in [name for name in defaults if name not in held]:
        object.__setattr__(record, name, defaults[name](record))


def _parts(value: Any) -> list[Any]:
    if isinstance(value, Table):
        return [part for entry in value.base.items(value) for part in entry]
    return gc.get_referents(value)


def _defaults(cls: Any) -> Iterator[tuple[str, Default]]:
    for field in dataclasses.fields(cls) if dataclasses.is_dataclass(cls) else ():
        if field.default_factory is not dataclasses.MISSING:
            yield field.name, partial(_made, field.default_factory)
        elif field.default is not dataclasses.MISSING:
            yield field.name, partial(_given, field.default)
    for attribute in getattr(cls, "__attrs_attrs__", ()):
        default = attribute.default
        if hasattr(default, "takes_self"):  # attrs.Factory
            yield attribute.name, default.factory if default.takes_self else partial(_made, default.factory)
        elif type(default).__name__ != "_Nothing":
            yield attribute.name, partial(_given, default)
    for name, info in getattr(cls, "__pydantic_fields__", {}).items():
        if not info.is_required():
            yield name, partial(_of_model, info)


def _given(default: Any, _: Any) -> Any:
    return default


def _made(factory: Callable[[], Any], _: Any) -> Any:
    return factory()


def _of_model(info: Any, model: Any) -> Any:
    return info.get_default(call_default_factory=True, validated_data=vars(model))
