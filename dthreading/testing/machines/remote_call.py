# SPDX-License-Identifier: Apache-2.0
"""Calls a Python function of a test in another process.

The call is pickled to a file, and its outcome to a file beside that. Both are in the test's private folder.
"""

from __future__ import annotations

import contextlib
import importlib
import importlib.util
import pickle
import sys
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any

__all__ = ["outcome", "prepare"]


def prepare(file: Path, function: Callable[..., Any], arguments: tuple[Any, ...], named: dict[str, Any]) -> list[str]:
    """Writes the call to `file`, and returns the command that executes it.

    Raises:
        TypeError: it cannot be pickled.

    """
    module = sys.modules.get(getattr(getattr(function, "func", function), "__module__", ""))
    try:
        call = _pickled((function, arguments, named))
    except (pickle.PicklingError, AttributeError, TypeError) as error:
        hint = "" if "cloudpickle" in sys.modules else " (lambdas and inner functions need: pip install cloudpickle)"
        raise TypeError(f"this call cannot be sent to a machine: {error}{hint}") from None
    file.write_bytes(pickle.dumps((getattr(module, "__name__", ""), getattr(module, "__file__", None), call)))
    return [sys.executable, "-c", f"from {__name__} import main; main()", str(file)]


def outcome(file: Path) -> tuple[Any, BaseException | None]:
    """The function's (result, exception); (None, None) if its process exited before it had either."""
    answer = file.with_suffix(".answer")
    return pickle.loads(answer.read_bytes()) if answer.exists() else (None, None)  # noqa: S301 - the test's own


def main() -> None:
    """Executes the call, in the other process."""
    file = Path(sys.argv[1])
    name, source, call = pickle.loads(file.read_bytes())  # noqa: S301 - the test's own
    _load(name, source)
    function, arguments, named = pickle.loads(call)  # noqa: S301 - the test's own
    try:
        answer = _pickled((function(*arguments, **named), None))
    except Exception as error:  # noqa: BLE001 - re-raised in the calling process
        traceback.print_exception(error.with_traceback(error.__traceback__ and error.__traceback__.tb_next))
        with contextlib.suppress(Exception):  # if it cannot be pickled, the traceback has to do
            answer = _pickled((None, error))
            pickle.loads(answer)  # noqa: S301 - just made
            file.with_suffix(".answer").write_bytes(answer)
        sys.exit(1)
    file.with_suffix(".answer").write_bytes(answer)


def _load(name: str, source: str | None) -> None:
    """Imports the function's module, even if pytest has given it a name that `import` does not find."""
    if source is None or name == "__main__":
        return
    with contextlib.suppress(ModuleNotFoundError):
        if (found := importlib.util.find_spec(name)) is not None and found.origin == source:
            return
    spec = importlib.util.spec_from_file_location(name, source)
    assert spec is not None
    assert spec.loader is not None
    sys.modules[name] = module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    while name := name.rpartition(".")[0]:  # pickle imports the packages above it, too
        sys.modules.setdefault(name, type(module)(name))


def _pickled(value: object) -> bytes:
    try:
        dumps = importlib.import_module("cloudpickle").dumps
    except ImportError:
        dumps = pickle.dumps
    return bytes(dumps(value))
