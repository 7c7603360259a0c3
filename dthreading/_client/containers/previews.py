# SPDX-License-Identifier: Apache-2.0
"""The first entries of a container as text, which IPython and notebooks show after its `repr`.

They come from a single read, whatever the container's size. Like that of `repr`, it writes no pending change, waits for
an outage only once, and leaves its errors to the program's next call. The containers of asyncio show no
entries, since their `repr` makes no call that would block the loop.
"""

from typing import Any, Final, Protocol

from dthreading._client.containers import steps
from dthreading._client.proxies.showing import read_to_show
from dthreading._client.session.calls import PEEK, Answer, CallPolicy

__all__ = ["Printer", "preview_of"]

ENTRIES_SHOWN: Final = 20
"""Enough to recognize the content, and few enough to leave the next cell in view. `print` shows all."""

CHARACTERS_SHOWN: Final = 200
"""The most characters of one key or value, for the same reason."""

_LEFT_OUT: Final = "..."


class Printer(Protocol):
    """What is used of the printer that IPython passes to `_repr_pretty_`."""

    def text(self, text: str, /) -> None:
        """Adds the text."""

    def breakable(self) -> None:
        """Adds a space, or a line break if the line is too long."""


class _Container(Protocol):
    """What is used of `base.ContainerProxy`, which imports this module."""

    kind: str

    def call(self, operation: str, arguments: tuple[object, ...], policy: CallPolicy) -> Answer: ...
    def decode(self, body: bytes) -> Any: ...
    def decode_key(self, key: bytes) -> Any: ...


def preview_of(container: _Container, size: int) -> str:
    """The first entries of a container with `size` entries, written as a literal; "" if they cannot be read."""
    try:
        page = read_to_show(container.call, *steps.first_page(ENTRIES_SHOWN), PEEK).value
        texts = [_entry_text(container, row) for row in steps.rows_in_order(page)]
    except Exception:  # noqa: BLE001 - as in `repr`; the error comes again when the program reads the entry
        return ""
    if len(texts) < size:
        texts.append(_LEFT_OUT)
    listed = ", ".join(texts)
    return f"[{listed}]" if _is_sequence(container) else f"{{{listed}}}"


def _is_sequence(container: _Container) -> bool:
    return container.kind in {"List", "Array"}


def _entry_text(container: _Container, row: steps.Row) -> str:
    if _is_sequence(container):
        return _value_text(container, row)
    key = _shortened(container.decode_key(row.key))
    if container.kind == "Set":  # its elements are keys
        return key
    return f"{key}: {_value_text(container, row)}"


def _value_text(container: _Container, row: steps.Row) -> str:
    if row.value == steps.OMITTED:  # it is too large for one read
        return _LEFT_OUT
    return _shortened(container.decode(row.value))


def _shortened(value: object) -> str:
    text = repr(value)
    return text if len(text) <= CHARACTERS_SHOWN else text[:CHARACTERS_SHOWN] + _LEFT_OUT
