# SPDX-License-Identifier: Apache-2.0
"""Objects without `name=`: the name that is read from the call that makes one, or the warning that it is private.

Imported on first need, since many programs name all that they share.
"""

from __future__ import annotations

import builtins
from collections.abc import Callable
from types import FrameType

from dthreading._client.naming.bytecode import (
    attribute_store_after,
    called_name,
    inside_loop,
    operation_after,
    store_after,
)
from dthreading._client.naming.warning import NameWarning
from dthreading._client.process.interpreter import CO_OPTIMIZED
from dthreading._client.settings import config
from dthreading._client.settings.config import NAMING_VARIABLE
from dthreading._system.modules.module_names import module_name

__all__ = ["automatic_name", "is_never_named", "warn_of_private"]


def automatic_name(frame: FrameType, call: int) -> tuple[str, str] | None:
    """The module and attribute that name what the call at that offset makes; None when it makes a new one each time."""
    code = frame.f_code
    if code.co_flags & CO_OPTIMIZED:
        return None
    module = module_name(frame.f_globals)
    scope = _class_scope(frame)
    if module is None or scope is None:
        return None
    store = store_after(code, call)
    if store is None or inside_loop(code, call):
        return None
    if store.is_global:
        scope = ""
    return module, f"{scope}{store.target}"


def is_never_named(frame: FrameType, instance: object) -> bool:
    """Whether the call that makes `instance` always makes private objects, whatever module it runs in."""
    code, call = frame.f_code, frame.f_lasti
    if code.co_flags & CO_OPTIMIZED or store_after(code, call) is None or inside_loop(code, call):
        return True
    # A call of another class, as in `locks = list(map(Semaphore, sizes))`, may make many, which cannot share one name.
    loaded = called_name(code, call)
    if loaded is None:
        return False
    called = frame.f_locals.get(loaded, frame.f_globals.get(loaded, getattr(builtins, loaded, None)))
    return isinstance(called, type) and not isinstance(instance, called)


def _class_scope(frame: FrameType) -> str | None:
    """The "Outer.Inner." before an attribute, "" in a module, None where the text may run many times."""
    if frame.f_locals is frame.f_globals:
        return ""
    qualified = frame.f_locals.get("__qualname__")
    if not isinstance(qualified, str) or frame.f_locals.get("__module__") != frame.f_globals.get("__name__"):
        return None  # some `exec` with a dictionary of its own
    outer = frame.f_back
    while outer is not None and outer.f_code.co_name.startswith("<generic parameters of"):
        outer = outer.f_back
    if outer is None or outer.f_code.co_flags & CO_OPTIMIZED:
        return None  # a class made inside a function
    if inside_loop(outer.f_code, outer.f_lasti) or _class_scope(outer) is None:
        return None
    return f"{qualified}."


# --- warnings


def _warning(frame: FrameType, kind: str, advice: str, *, repeated: bool) -> NameWarning:
    why = "was evaluated before in this process" if repeated else "makes a new object on each evaluation"
    message = (
        f"this {kind}() {why}, so it is private: no other process shares it by name."
        f" To share it, name it, as in {advice};"
        f" to keep it private and hear no more of it, pass private=True or set {NAMING_VARIABLE}=auto"
    )
    module = frame.f_globals.get("__name__", "<unknown>")
    registry = frame.f_globals.setdefault("__warningregistry__", {})
    call = (id(frame.f_code), frame.f_lasti)
    return NameWarning(message, frame.f_code.co_filename, frame.f_lineno, module, registry, call)


def _is_subexpression(frame: FrameType) -> bool:
    """Whether the object goes on into a larger expression, as in `Condition(Lock(), name="orders")`, which names it."""
    if attribute_store_after(frame.f_code, frame.f_lasti) is not None:
        return False
    following = operation_after(frame.f_code, frame.f_lasti)
    return not following.startswith(("STORE", "RETURN", "POP_TOP", "YIELD", "LIST_APPEND"))


def _example_name(frame: FrameType, kind: str) -> str:
    module = module_name(frame.f_globals) or "program"
    store = store_after(frame.f_code, frame.f_lasti)
    target = store.target if store else attribute_store_after(frame.f_code, frame.f_lasti)
    # `self.lock = Lock()` in `Worker.__init__` suggests "module.Worker.lock".
    owner = "" if frame.f_code.co_name == "<module>" else frame.f_code.co_qualname.replace(".<locals>", "") + "."
    return f"{module}.{owner.replace('__init__.', '')}{target or kind.lower()}"


def warn_of_private(
    frame: FrameType, kind: str, table_advice: Callable[[], str], *, repeated: bool
) -> NameWarning | None:
    """Warns that the `kind` made in `frame` is private, if the user wants such warnings. `table_advice` returns the
    advice for an object in a module's table, which every line that uses the table has to name alike.

    Returns:
        The warning, if it is deferred to the first use: an enclosing call may still name the object.

    """
    if config.naming_mode() == "auto":
        return None
    advice = table_advice()
    warning = _warning(frame, kind, advice or f"{kind}(name={_example_name(frame, kind)!r})", repeated=repeated)
    if not advice and _is_subexpression(frame):
        return warning
    warning.issue()
    return None
