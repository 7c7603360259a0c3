# SPDX-License-Identifier: Apache-2.0
"""Object names: explicit and private ones, and the call site that an object is attributed to."""

import _thread
import enum
import functools
import operator
import sys
import textwrap
import time
import types

import pytest

import dthreading
import dthreading.queue
from dthreading._client.naming import names
from dthreading.wire.limits import NAME_BYTES_MAX
from dthreading.wire.messages import Lifetime
from tests.dthreading._client.naming.named_things import Thing, is_private, run_module
from tests.internals import implementation_of

pytestmark = pytest.mark.usefixtures("_no_names_taken")


def test_call_site_bytecode_is_read_once(monkeypatch):
    from dthreading._client.naming import automatic_names

    read = []
    monkeypatch.setattr(automatic_names, "store_after", lambda *place: read.append(place))
    exec("for _ in range(100): lock = Lock()", {"__name__": "app.locks", "Lock": dthreading.Lock})
    assert 0 < len(read) <= names.CHECKS_MAX


def test_explicit_name_overrides_automatic_name():
    """`name=` takes precedence over the call site."""
    thing = run_module("thing = Thing(name='orders')")["thing"]
    assert (thing.name, thing.lifetime) == ("orders", Lifetime.NAMED)


@pytest.mark.parametrize("bad", ["", "x" * (NAME_BYTES_MAX + 1), "\ud800"])
def test_invalid_name_raises_value_error(bad):
    """The constructor rejects it, rather than a replica at the first use."""
    with pytest.raises(ValueError):
        Thing(name=bad)


def test_enum_member_name_uses_its_value():
    """The name equals the member's value, although `str()` of the first member is "Mixed.ORDERS"."""
    mixed = enum.Enum("Mixed", {"ORDERS": "orders"}, type=str)
    for given in (mixed.ORDERS, enum.StrEnum("Plain", {"ORDERS": "orders"}).ORDERS):
        assert (Thing(name=given).name, type(Thing(name=given).name)) == ("orders", str)


def test_non_string_name_raises_type_error():
    """It is not converted, since 7 and "7" would then be one name."""
    with pytest.raises(TypeError):
        Thing(name=7)


def test_reevaluated_call_site_makes_private_object():
    """A module that is reloaded gets new locks, as with `threading`; the first keeps the name."""
    first, second = run_module("lock = Thing()")["lock"], run_module("lock = Thing()")["lock"]
    assert first.lifetime is Lifetime.AUTOMATIC
    assert is_private(second)


def test_private_names_are_unique_and_include_call_site():
    """They are unique without a call to the group. The call site is there for people."""
    made = run_module("def f(): return Thing()\nboth = f(), f()")["both"]
    assert made[0].name != made[1].name
    assert all(thing.name.startswith("app.locks:1~") for thing in made)


def test_unknown_naming_mode_raises(monkeypatch):
    """A misspelt mode must not silently mean another one."""
    monkeypatch.setenv("DTHREADING_NAMING", "stricct")
    with pytest.raises(ValueError, match="DTHREADING_NAMING"):
        run_module("def f(): return Thing()\nf()")


def test_named_object_uses_callers_project(tmp_path):
    """The project is that of the calling module, however many constructors lie in between."""
    text = """
        class Named(Lock):
            def __init__(self):
                super().__init__(name="orders")
        class Shop:
            def __init__(self):
                self.turn = Lock(name="orders")
                self.queue = Queue(name="orders")
        shop = Shop()
        made = [Named(), Lock(name="orders"), Event(name="orders"), shop.turn, shop.queue]
    """
    module = types.ModuleType("shop")
    vars(module).update(__file__=str(tmp_path / "shop.py"), Queue=dthreading.queue.Queue)
    vars(module).update(Lock=dthreading.Lock, Event=dthreading.Event)
    exec(compile(textwrap.dedent(text), str(tmp_path / "shop.py"), "exec"), vars(module))
    assert {implementation_of(thing).named.place.module for thing in module.made} == {"shop"}
    assert {thing.name for thing in module.made} == {"orders"}


SUBCLASSES = """
    NAME = "ledger"
    class Literal(Lock):
        def __init__(self): super().__init__(name="ledger")
    class Global(Queue):
        def __init__(self): super().__init__(5, name=NAME)
    class Default(Dict):
        def __init__(self, *, name="ledger"): super().__init__(name=name)
    class Fallback(Lock):
        def __init__(self, name=None): super().__init__(name=name or "ledger")
    class Attribute(Lock):
        KEY = "ledger"
        def __init__(self): super().__init__(name=self.KEY)
    class Passing(Lock):
        def __init__(self, name): super().__init__(name=name)
    class Computed(Lock):
        def __init__(self, name): super().__init__(name=f"ledger-{name}")
    class Plain(Queue):
        unrelated = "ledger"
"""


@pytest.mark.parametrize(
    ("source", "module"),
    [
        *((f"made = {cls}()", "guards") for cls in ("Literal", "Global", "Default", "Fallback", "Attribute")),
        ("made = Default(name='ledger')", "guards"),
        ("class Own(Literal):\n  def __init__(self): super().__init__()\nmade = Own()", "guards"),
        ("made = Default(name='own')", "shop"),
        ("made = Fallback('own')", "shop"),
        ("made = Passing('ledger')", "shop"),
        ("made = Computed('own')", "shop"),
        ("made = Plain(name='ledger')", "shop"),
        ("class Own(Passing):\n  def __init__(self): super().__init__('ledger')\nmade = Own()", "shop"),
        ("class Own(Attribute): KEY = 'own'\nmade = Own()", "shop"),
    ],
)
def test_subclass_has_its_own_project_only_for_its_own_constant(tmp_path, monkeypatch, source, module):
    variables = {"Lock": dthreading.Lock, "Dict": dthreading.Dict, "Queue": dthreading.queue.Queue}
    for name, text in ("guards", textwrap.dedent(SUBCLASSES)), ("shop", source):
        monkeypatch.setitem(sys.modules, name, types.ModuleType(name))
        file = str(tmp_path / f"{name}.py")
        vars(sys.modules[name]).update(variables, __name__=name, __file__=file)
        variables = vars(sys.modules[name])
        exec(compile(text, file, "exec"), variables)
    assert implementation_of(variables["made"]).named.place.module == module


@pytest.mark.parametrize("named", [{}, {"name": "orders"}])
def test_object_created_without_python_frame(named):
    """The interpreter calls a new thread's function and exit handlers directly."""
    made = []
    kinds = [functools.partial(kind, **named) for kind in (dthreading.Lock, dthreading.Event)]
    _thread.start_new_thread(made.extend, (map(operator.call, kinds),))
    while len(made) < 2:
        time.sleep(0)
    assert all(thing.name == named.get("name", thing.name) for thing in made)


def test_object_created_during_naming_import_is_private(monkeypatch):
    """The constructor cannot wait for the import to finish, so the object is private and there is no warning."""
    begun = types.ModuleType("dthreading._client.naming.automatic_names")
    monkeypatch.setitem(sys.modules, begun.__name__, begun)
    monkeypatch.delattr("dthreading._client.naming.automatic_names", raising=False)
    made = run_module("made = Thing()")["made"]
    assert is_private(made)
    assert made.warning is None
