# SPDX-License-Identifier: Apache-2.0
"""Keeps the methods that queues gained in 0.4.0 from hiding those of a subclass's other bases."""

from typing import Any

__all__ = ["prefer_other_bases"]


def prefer_other_bases(subclass: type[Any], ours: type[Any]) -> None:
    """After `class Jobs(Queue, Clearing)`, `Jobs.clear` is that of `Clearing`, as with the standard library's Queue."""
    later = subclass.__mro__[subclass.__mro__.index(ours) + 1 :]
    for name in ("clear", "peek", "peek_failed", "retry_failed"):
        others = [vars(base)[name] for base in later if name in vars(base)]
        if others and getattr(subclass, name) is getattr(ours, name):
            setattr(subclass, name, others[0])
