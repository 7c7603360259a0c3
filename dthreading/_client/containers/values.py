# SPDX-License-Identifier: Apache-2.0
"""Encodes the values that a program stores in a container."""

# ruff: noqa: SLF001 - nodes and proxies know each other; the underscore is for users

from __future__ import annotations

import weakref
from collections.abc import Iterable
from types import FunctionType
from typing import Any, Final

from dthreading._client.containers import copies, parts
from dthreading._client.containers.nodes import Node
from dthreading._client.proxies.proxy import Proxy
from dthreading.wire.messages import Lifetime
from dthreading.wire.values import Serializer, decode_item, encode_item

__all__ = ["encode", "is_serializer"]

_stored_proxies: Final[dict[str, Proxy]] = {}
"""The private objects that this process has stored in containers, by name. They would end with their last proxy."""

_readable: Final = weakref.WeakSet[type]()
"""The classes of which an instance has been read back."""


def is_serializer(value: object) -> bool:
    """Whether it has the methods of a serializer."""
    return callable(getattr(value, "dumps", None)) and callable(getattr(value, "loads", None))


def encode(value: object, serializer: Serializer | None = None) -> bytes:
    """The bytes of a value that the program stores.

    Raises:
        TypeError: it cannot be encoded, or could not be read back.

    """
    if type(value) in parts.SCALARS:
        return encode_item(value, serializer)
    objects = parts.objects_in(value)
    nodes = [one for one in objects if isinstance(one, Node)]
    try:
        body = encode_item(parts.copied(value) if nodes else value, serializer)
    except TypeError as error:
        error.add_note("A shared container takes the same values as a queue.")
        raise
    if objects and serializer is None:
        _check_readable(objects)
    for one in objects:
        if isinstance(one, Node):
            one._node_accept()
        elif not isinstance(one, Proxy):
            copies.forget(one)
        elif one._proxy_get_name() and one._proxy_target.lifetime == Lifetime.PRIVATE:
            _stored_proxies[one._proxy_target.name] = one
    return body


def _check_readable(objects: Iterable[Any]) -> None:
    """Reads back the first instance of each class, since not all that can be pickled can be loaded."""
    for kind, one in {type(one): one for one in objects}.items():
        if kind in _readable or _loading_may_have_effects(kind):
            continue
        try:
            decode_item(encode_item(one))
        except Exception as error:
            raise TypeError(
                f"a {kind.__qualname__} cannot be stored, since it cannot be read back: {error!r}"
            ) from error
        _readable.add(kind)


def _loading_may_have_effects(kind: type) -> bool:
    hooks = ("__reduce__", "__reduce_ex__", "__setstate__", "__del__")
    return any(type(getattr(kind, hook, None)) is FunctionType for hook in hooks)
