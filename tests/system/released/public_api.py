# SPDX-License-Identifier: Apache-2.0
"""Prints, as JSON, the public API and command options of the code that this interpreter imports.

It is a script so that the released and the current code are inspected in the same way:

    python public_api.py dthreading dthreading.queue ... -- dthreading=dthreading.commands.cli:main ...

The arguments are the public modules, then the commands with their entry points. For each name and option the
output gives its kind and what it accepts.
"""

import argparse
import importlib
import inspect
import json
import sys
from annotationlib import Format, call_evaluate_function
from collections.abc import Callable, Iterator
from typing import Any, TypeAliasType

Said = tuple[str, dict[str, Any]]
"""A qualified name and its description."""

SPECIAL = frozenset({"__class_getitem__", "__enter__", "__exit__", "__iter__", "__len__"})
"""Special methods that programs use implicitly."""


def _shown(default: object) -> str:
    """The `repr` of a default, without the address of a sentinel or a function."""
    if inspect.isfunction(default):
        return f"<function {default.__qualname__}>"
    return "<sentinel>" if type(default) in {object, sentinel} else repr(default)


def module(place: str) -> Iterator[Said]:
    """Describe a module's public names."""
    found = importlib.import_module(place)
    names = getattr(found, "__all__", None) or [name for name in vars(found) if not name.startswith("_")]
    names = [name for name in names if name != "annotations"]  # from `__future__`
    for name in names:
        yield from thing(f"{place}.{name}", getattr(found, name))


def thing(name: str, value: Any) -> Iterator[Said]:
    """Describe a class with its members, a function, or a value."""
    if inspect.isclass(value):
        yield name, {"is": "class", "takes": signature(value), "place": place(value), "kind of": kinds(value)}
        for part in dir(value):
            of_ours = getattr(value, part, None) is not getattr(object, part, None)
            if of_ours and (part in SPECIAL or not part.startswith("_")):
                yield from thing(f"{name}.{part}", getattr(value, part))
    elif callable(value):
        takes = signature(value)
        if takes and name.endswith(".__exit__"):  # `with` passes its arguments by position
            for at, parameter in enumerate(takes):
                parameter[:2] = f"argument {at}", str(parameter[1]).replace("OR_KEYWORD", "ONLY")
        yield name, {"is": "function", "takes": takes}
    elif isinstance(value, TypeAliasType):  # described by its text, as a quoted alias is
        yield name, {"is": "value", "value": call_evaluate_function(value.evaluate_value, Format.STRING)}
    else:
        yield name, {"is": "value", "value": value if isinstance(value, int | float | str) else None}


def place(value: type) -> str:
    """Return where pickles and warning filters look for the class."""
    return f"{value.__module__}:{value.__qualname__}"


def kinds(value: type) -> list[str]:
    """Return the base classes that it can be caught or tested as, without our internal ones."""
    above = [place(each) for each in value.__mro__[1:]]
    return [each for each in above if not each.startswith("dthreading.") or each.startswith("dthreading.errors:")]


def signature(value: Callable[..., Any]) -> list[list[str | None]] | None:
    """Return the name, kind and default of each parameter, or None if C code does not provide them."""
    try:
        parameters = inspect.signature(value).parameters.values()
    except TypeError, ValueError:
        return None
    return [
        [each.name, each.kind.name, None if each.default is each.empty else _shown(each.default)] for each in parameters
    ]


class Looked(BaseException):
    """Raised when a command is about to parse its arguments."""


def look(parser: argparse.ArgumentParser, *_: object, **__: object) -> None:
    raise Looked(parser)


def command(name: str, place: str) -> Iterator[Said]:
    """Describe the options of the command whose entry point is at `place`."""
    setattr(argparse.ArgumentParser, "parse_args", look)
    home, _, function = place.partition(":")
    try:
        getattr(importlib.import_module(home), function)([])
    except Looked as looked:
        yield from options(name, looked.args[0])


def options(name: str, parser: argparse.ArgumentParser) -> Iterator[Said]:
    """Describe options by each of their names, and arguments by position, recursing into subcommands."""
    yield name, {"is": "command"}
    places = 0
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for verb, below in action.choices.items():
                yield from options(f"{name} {verb}", below)
            continue
        names = action.option_strings or [f"argument {places}"]
        places += not action.option_strings
        said = {"is": "option", "nargs": action.nargs, "default": repr(action.default), "required": action.required}
        for each in names:
            yield f"{name} {each}", said | {"choices": action.choices and [str(choice) for choice in action.choices]}


def main() -> None:
    """Print everything as one JSON document."""
    end = sys.argv.index("--")
    modules, commands = sys.argv[1:end], [each.partition("=") for each in sys.argv[end + 1 :]]
    said = [found for place in modules for found in module(place)]
    said += [found for name, _, place in commands for found in command(name, place)]
    print(json.dumps(dict(said)))


if __name__ == "__main__":
    main()
