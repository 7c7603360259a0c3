# SPDX-License-Identifier: Apache-2.0
"""Stored values and keys as text. Nothing is unpickled, since that would run the code of whoever has stored them."""

import math
from contextlib import suppress
from typing import Final, TypedDict

from dthreading._client.containers.keys import decode_key
from dthreading.commands.show.pickle_outline import outline
from dthreading.errors import ProtocolError
from dthreading.wire.kinds.containers import SPELLED, identity_of, spelled
from dthreading.wire.values import PICKLED, PLAIN, SERIALIZED, decode_item, without_number

__all__ = ["ValuePreview", "key_text", "preview"]

_DAMAGED: Final = (ProtocolError, TypeError, ValueError, IndexError, RecursionError)
"""What decoding can raise: a client may store any bytes, and a replica cuts long ones short."""

_RAW_BYTES_MAX: Final = 60
"""How much is shown of a value that cannot be decoded."""

ValuePreview = TypedDict("ValuePreview", {"text": str, "size": int, "value": object, "class": str}, total=False)
"""A value as text. It also has the "value" itself if JSON can express it, or the "class" of a pickle.

It is declared by a call because "class" is a keyword.
"""


class _RefusingSerializer:
    """Keeps `decode_key` from unpickling, which it does only if it is given no serializer."""

    def dumps(self, item: object, /) -> bytes:
        raise TypeError(item)

    loads = dumps  # `key_text` catches the error, and shows the key's bytes


def preview(body: bytes, size: int) -> ValuePreview:
    """Describes a value of `size` bytes that begins with `body`."""
    body, size = without_number(body, size)
    tag, payload = body[:1], body[1:]
    is_whole = len(body) == size
    if tag == PICKLED:
        name, contents = outline(payload)
        return {"text": f"<pickled {name}, {size} bytes> {contents}".rstrip(), "class": name, "size": size}
    if tag == PLAIN and is_whole:
        with suppress(*_DAMAGED):
            value = decode_item(body)
            if _is_json(value):
                return {"text": repr(value), "value": value, "size": size}
            return {"text": repr(value), "size": size}
    if tag == SERIALIZED and is_whole:
        with suppress(UnicodeDecodeError):
            return {"text": payload.decode(), "size": size}
    return {"text": f"<{size} bytes that begin with {payload[:_RAW_BYTES_MAX]!r}>", "size": size}


def _is_json(value: object) -> bool:
    """Whether JSON can express the value."""
    if isinstance(value, dict):
        return all(type(key) is str and _is_json(item) for key, item in value.items())
    if type(value) is list or type(value) is tuple:
        return all(map(_is_json, value))
    if type(value) is float:
        return math.isfinite(value)
    return value is None or type(value) in {str, int, bool}


def key_text(key: bytes) -> str:
    """The stored key of a container's entry, as text."""
    if key[:1] == SPELLED:
        # Such a key has two parts: the bytes by which it is compared, and the encoded value that the program gave.
        # Encoding it again with an empty second part shows where that part begins.
        prefix = spelled(identity_of(key), b"")
        original = key[len(prefix) :]
        return preview(original, len(original))["text"]
    with suppress(*_DAMAGED):
        return repr(decode_key(key, _RefusingSerializer()))
    return repr(key)
