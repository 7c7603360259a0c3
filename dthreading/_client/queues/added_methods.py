# SPDX-License-Identifier: Apache-2.0
"""Keeps the methods that queues gained in 0.4.0 from hiding those of a subclass's other bases."""

from typing import Final

__all__ = ["prefer_other_bases"]

_ADDED_METHODS: Final = ("clear", "peek", "peek_failed", "retry_failed")


def prefer_other_bases(subclass: type, queue_class: type) -> None:
    """Lets the later bases of `subclass` take precedence over `queue_class` for the added methods.

    After `class Jobs(Queue, Clearing)`, `Jobs.clear` is `Clearing.clear`, as with the standard library's Queue.
    """
    later_bases = subclass.__mro__[subclass.__mro__.index(queue_class) + 1 :]
    for name in _ADDED_METHODS:
        inherited = [vars(base)[name] for base in later_bases if name in vars(base)]
        if inherited and getattr(subclass, name) is getattr(queue_class, name):
            setattr(subclass, name, inherited[0])
