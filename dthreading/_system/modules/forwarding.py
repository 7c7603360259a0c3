# SPDX-License-Identifier: Apache-2.0
"""Lets one of our modules stand in for one of the standard library, so that a patch of either is seen in both.

`mock.patch` and pytest look a name up in the module's `__dict__`. If it is missing there, they undo their patch by
deleting the name, which would remove it from the standard module for good. So `__dict__` shows the standard module's
present values too. It is a copy for that reason: a lazy import reads the module's real dict before its attributes, and
would find outdated values there.
"""

import importlib
from types import ModuleType

_variables_of = vars(ModuleType)["__dict__"].__get__
"""Returns a module's `__dict__` as it is."""


class _Variables(dict[str, object]):
    """A copy of a module's variables that passes changes on to the module, as `reload` and `mock.patch.dict` need."""

    def __init__(self, module: ForwardingModule) -> None:
        standard = vars(module._standard)  # noqa: SLF001 - of this module
        super().__init__({name: standard[name] for name in module._forwarded if name in standard})  # noqa: SLF001
        super().update(_variables_of(module))
        self._module = module

    def _real(self, name: str) -> dict[str, object]:
        """Returns the dict that really has the variable."""
        module = self._module
        return vars(module._standard) if name in module._forwarded else _variables_of(module)  # noqa: SLF001

    def __setitem__(self, name: str, value: object) -> None:
        super().__setitem__(name, value)
        self._real(name)[name] = value

    def __delitem__(self, name: str) -> None:
        super().__delitem__(name)
        self._real(name).pop(name, None)

    def update(self, *others: object, **named: object) -> None:
        for name, value in dict(*others, **named).items():
            self[name] = value


class ForwardingModule(ModuleType):
    """Reads, assigns and deletes each name that is not its own in the standard module."""

    _standard: ModuleType
    _forwarded: frozenset[str] = frozenset()
    """The names that have a property."""

    @classmethod
    def install(cls, module: ModuleType, standard: ModuleType) -> None:
        """Makes this the class of `module`, which must have defined its names. Each module needs its own subclass."""
        module.__class__ = cls
        assert isinstance(module, cls)
        cls._standard = standard
        cls._forwarded = frozenset(name for name in list(vars(standard)) if not cls._is_own(module, name))
        for name in cls._forwarded:
            setattr(cls, name, property(lambda self, name=name: self._read(name)))  # type: ignore[misc]

    def _is_own(self, name: str) -> bool:
        describes_module = name.startswith("__") and name != "__excepthook__"
        return name not in self._forwarded and (describes_module or name in _variables_of(self))

    def _read(self, name: str) -> object:
        """Returns the value of a name that is not our own."""
        return getattr(self._standard, name)

    @property
    def __dict__(self) -> dict[str, object]:  # type: ignore[override]
        return _Variables(self)

    def __getattr__(self, name: str) -> object:
        if self._is_own(name) or not hasattr(self._standard, name):
            raise AttributeError(f"module {self.__name__!r} has no attribute {name!r}")
        return self._read(name)

    def __setattr__(self, name: str, value: object) -> None:
        is_submodule = isinstance(value, ModuleType) and getattr(value, "__name__", "") == f"{self.__name__}.{name}"
        if is_submodule or self._is_own(name):
            super().__setattr__(name, value)
        else:
            setattr(self._standard, name, value)

    def __delattr__(self, name: str) -> None:
        if self._is_own(name):
            super().__delattr__(name)
        else:
            delattr(self._standard, name)

    def __reduce__(self) -> tuple[object, ...]:
        # cloudpickle pickles only plain modules by name, not instances of a subclass.
        return importlib.import_module, (self.__name__,)

    def __dir__(self) -> list[str]:
        variables = _variables_of(self)
        return sorted({*variables, *variables["__all__"]})
