# SPDX-License-Identifier: Apache-2.0
"""Finds the constants in which a worker gets the wrong one of two functions or classes that have the same name.

`NameBinder.bind_reference` binds both `math.sqrt` and `cmath.sqrt` to `$sqrt`, so a constant gets whichever was bound
last. Distinct names would change the digests of registered classes, so the client can only warn.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator
from typing import Any

from dthreading.objects.bundling.draft import Draft, GlobalName, NameBinding
from dthreading.objects.bundling.statements import assigned_names
from dthreading.wire.classes.program import Part
from dthreading.wire.classes.syntax_trees import decode_tree

__all__ = ["wrong_targets"]


def wrong_targets(draft: Draft) -> tuple[str, ...]:
    """Describes each function or class in a constant for which a worker gets another one of the same name."""
    targets = {(binding.name, id(binding.value)) for binding in draft.references.values()}
    if len(targets) == len({name for name, _ in targets}):  # no two have the same name
        return ()
    latest: dict[GlobalName, NameBinding] = {}
    mistakes: dict[GlobalName, list[str]] = {}
    for binding in _bindings_in_worker_order(draft):
        mistakes[binding.name] = [
            f"{binding.name} has {_title(latest[meant.name].value)} in place of {_title(meant.value)}"
            for meant in _read_by(draft, binding)
            if not _is_same_in_worker(draft, meant, latest[meant.name])
        ]
        latest[binding.name] = binding
    return tuple(sorted({text for texts in mistakes.values() for text in texts}))


def _bindings_in_worker_order(draft: Draft) -> Iterator[NameBinding]:
    """Yields the generated statements as a worker runs them: one that lacks a name is retried after the others.

    The user's own statements are assumed to succeed at the first attempt.
    """
    defined: set[GlobalName] = set()
    pending = draft.parts
    while True:
        later = []
        for part in pending:
            binding = draft.bindings.get(id(part))
            if binding is None:
                defined |= _defined_by(part)
            elif _needed_by(draft, binding) <= defined:
                defined.add(binding.name)
                yield binding
            else:
                later.append(part)
        if len(later) == len(pending):
            return
        pending = later


def _read_by(draft: Draft, binding: NameBinding) -> list[NameBinding]:
    return [draft.references[node] for node in ast.walk(binding.statement) if node in draft.references]


def _needed_by(draft: Draft, binding: NameBinding) -> set[GlobalName]:
    if isinstance(binding.statement, ast.ImportFrom) and id(binding.value) in draft.definitions:
        return {draft.definitions[id(binding.value)]}
    return {meant.name for meant in _read_by(draft, binding)}


def _is_same_in_worker(draft: Draft, one: NameBinding, other: NameBinding) -> bool:
    if id(one.value) in draft.definitions:
        return one.value is other.value
    return one.part == other.part  # `dthreading.queue.Queue` and `queue.Queue` become the same import


def _defined_by(part: Part) -> set[GlobalName]:
    statement = decode_tree(part.tree)
    if isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
        return {GlobalName(part.module, statement.name)}
    return {GlobalName(part.module, node.id) for node in assigned_names(statement)}


def _title(target: Any) -> str:
    return f"{target.__module__}.{target.__name__}"
