# SPDX-License-Identifier: Apache-2.0
"""Finds the names under which a worker would confuse two functions or classes.

A first draft binds both `math.sqrt` and `cmath.sqrt` to `$sqrt`, and defines the static method `Csv.parse` as the
global `parse`. That is often harmless, and registered classes have such digests. So a class is bundled again with
distinct names only if its draft is wrong.
"""

import ast
from collections.abc import Iterator

from dthreading.objects.bundling.draft import Draft, GlobalName, NameBinding
from dthreading.objects.bundling.statements import assigned_names
from dthreading.wire.classes.program import Part
from dthreading.wire.classes.syntax_trees import decode_tree

__all__ = ["clashing_names", "is_nested", "last_bindings"]


def clashing_names(draft: Draft) -> set[str]:
    """The `__name__` of each function or class that a worker would get in the place of another."""
    return _clashes_in_constants(draft) | _replaced_globals(draft)


def last_bindings(draft: Draft) -> dict[GlobalName, object]:
    """The values that the generated statements leave in a worker."""
    return {binding.name: binding.value for binding in _bindings_in_worker_order(draft)}


def is_nested(definition: object) -> bool:
    """Whether it is a function or class that was defined inside another."""
    return "." in getattr(definition, "__qualname__", "")


def _replaced_globals(draft: Draft) -> set[str]:
    """The globals that the source uses, and that a nested definition of the same name overwrites."""
    replaced = set()
    for name, meant in draft.used.items():
        last = draft.last_written.get(name, meant)
        if last is not meant and draft.definitions.get(id(last)) == name and is_nested(last):
            replaced.add(name.name)
    return replaced


def _clashes_in_constants(draft: Draft) -> set[str]:
    targets = {(binding.name, id(binding.value)) for binding in draft.references.values()}
    if len(targets) == len({name for name, _ in targets}):  # no two have the same name
        return set()
    latest: dict[GlobalName, NameBinding] = {}
    mistakes: dict[GlobalName, list[str]] = {}
    for binding in _bindings_in_worker_order(draft):
        mistakes[binding.name] = [
            meant.value.__name__
            for meant in _read_by(draft, binding)
            if not _is_same_in_worker(draft, meant, latest[meant.name])
        ]
        latest[binding.name] = binding
    return {name for names in mistakes.values() for name in names}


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
