# SPDX-License-Identifier: Apache-2.0
"""Which call sites give their object the same name in every process, and the warning for those that do not."""

import runpy
import subprocess
import sys
import warnings

import pytest

from dthreading import PrivateNameWarning
from dthreading._client.settings import config
from dthreading.errors import AmbiguousName
from dthreading.wire.messages import Lifetime
from tests.dthreading._client.naming.named_things import Thing, is_private, run_module

pytestmark = pytest.mark.usefixtures("_no_names_taken")


@pytest.mark.parametrize(
    ("text", "target", "name"),
    [
        ("lock = Thing()", "lock", "app.locks.lock"),
        ("lock: Thing = Thing()", "lock", "app.locks.lock"),
        ("lock = other = Thing()", "lock", "app.locks.lock"),
        ("(lock := Thing())", "lock", "app.locks.lock"),
        ("lock = Derived(7)", "lock", "app.locks.lock"),
        ("lock = Thing(**{})", "lock", "app.locks.lock"),
        ("class box: make = Thing\nlock = box.make()", "lock", "app.locks.lock"),
        ("lock = Thing(\n    name=None,\n)", "lock", "app.locks.lock"),
        ("lock = Thing() if Thing else None", "lock", "app.locks.lock"),
        ("lock = None if not Thing else Thing()", "lock", "app.locks.lock"),
        ("global lock\nlock = Thing()", "lock", "app.locks.lock"),
        ("try:\n    lock = Thing()\nfinally:\n    pass", "lock", "app.locks.lock"),
        ("if Thing:\n    lock = Thing()", "lock", "app.locks.lock"),
        ("for i in range(3):\n    pass\nlock = Thing()\nfor i in range(3):\n    pass", "lock", "app.locks.lock"),
        ("from functools import partial\nlock = partial(Thing)()", "lock", "app.locks.lock"),
        ("try:\n    import no_such_module\nexcept ImportError:\n    pass\nlock = Thing()", "lock", "app.locks.lock"),
        ("with open('/dev/null') as file:\n    file.read()\nlock = Thing()", "lock", "app.locks.lock"),
        ("with open('/dev/null') as file:\n    lock = Thing()", "lock", "app.locks.lock"),
        ("try:\n    lock = Thing()\nexcept ValueError:\n    lock = None\nend = 1", "lock", "app.locks.lock"),
        (
            "for i in range(3):\n    try:\n        int('x')\n    except ValueError:\n        continue\nlock = Thing()",
            "lock",
            "app.locks.lock",
        ),
        (
            "n = 3\nwhile n:\n    n -= 1\n    if n == 1:\n        break\nelse:\n    pass\nlock = Thing()",
            "lock",
            "app.locks.lock",
        ),
    ],
)
def test_module_global_gets_automatic_name(text, target, name):
    """A module runs once in each process, so its globals have the same names everywhere, as pickle assumes too."""
    thing = run_module(text)[target]
    assert (thing.name, thing.lifetime) == (name, Lifetime.AUTOMATIC)


def test_automatic_name_with_extended_arg():
    """The target's index may need an EXTENDED_ARG."""
    text = "\n".join(f"name_{i} = {i}" for i in range(700)) + "\nlock = Thing()"
    assert run_module(text)["lock"].name == "app.locks.lock"


def test_automatic_name_in_class_body():
    """A class body at module level runs once too; so does one inside another."""
    namespace = run_module(
        """
        class Outer:
            lock = Thing()
            class Inner:
                lock = Thing()
                global exported
                exported = Thing()
        """
    )
    assert namespace["Outer"].lock.name == "app.locks.Outer.lock"
    assert namespace["Outer"].Inner.lock.name == "app.locks.Outer.Inner.lock"
    assert namespace["exported"].name == "app.locks.exported"


def test_automatic_name_in_generic_class_body():
    """The frame for the class's type parameters lies in between, and also runs once."""
    assert run_module("class Box[T]:\n    lock = Thing()")["Box"].lock.name == "app.locks.Box.lock"


@pytest.mark.parametrize(
    "text",
    [
        "def make():\n    lock = Thing()\n    return lock\nlock = make()",
        "def make():\n    return Thing()\nlock = make()",
        "def make():\n    global lock\n    lock = Thing()\nmake()",
        "def make():\n    class C:\n        lock = Thing()\n    return C.lock\nlock = make()",
        "for i in range(1):\n    lock = Thing()",
        "n = 1\nwhile n:\n    n -= 1\n    lock = Thing()",
        "for i in range(1):\n    class C:\n        lock = Thing()\nlock = C.lock",
        "for i in range(2):\n    try:\n        lock = Thing()\n        int('x')\n    except ValueError:\n        pass",
        "for i in range(2):\n    with open('/dev/null'):\n        lock = Thing()",
        "for i in range(1):\n    class C:\n        class D:\n            lock = Thing()\nlock = C.D.lock",
        "lock = [Thing() for _ in range(1)][0]",
        "lock = [Thing()][0]",
        "lock, other = (Thing() for _ in range(2))",
        "box = {'lock': Thing()}\nlock = box['lock']",
        "import collections\nd = collections.defaultdict(Thing)\nlock = d['x']",
        "class C: pass\nC.lock = Thing()\nlock = C.lock",
        "lock = (lambda: Thing())()",
        "locks = list(map(lambda _: Thing(), 'ab'))\nlock = locks[0]",
        "locks = list(map(Derived, 'ab'))\nlock = locks[0]",
        "\n".join(f"n{i} = {i}" for i in range(300)) + "\nlocks = tuple(map(Derived, 'ab'))\nlock = locks[0]",
        "def f(lock=Thing()): return lock\nlock = f()",
        "exec('class X:\\n    lock = Thing()', {'Thing': Thing, '__name__': 'y'}, box := {})\nlock = box['X'].lock",
    ],
)
def test_other_call_sites_make_private_objects(text):
    """With `threading`, each evaluation of these makes a new object, and so it must here."""
    assert is_private(run_module(text)["lock"])


@pytest.mark.parametrize("run_name", ["__main__", "__mp_main__"])
def test_main_script_is_named_after_file_stem(tmp_path, run_name):
    """The script's stem, in the program itself and in the children that multiprocessing spawns."""
    script = tmp_path / "orders.py"
    script.write_text("lock = Thing()")
    assert runpy.run_path(str(script), {"Thing": Thing}, run_name)["lock"].name == "orders.lock"


def test_main_run_with_dash_m_is_named_after_module(tmp_path, monkeypatch):
    """`python -m package.module` knows its own name."""
    (tmp_path / "shop_of_tests").mkdir()
    (tmp_path / "shop_of_tests" / "till.py").write_text("lock = Thing()")
    monkeypatch.syspath_prepend(str(tmp_path))
    namespace = runpy.run_module("shop_of_tests.till", {"Thing": Thing}, "__main__")
    assert namespace["lock"].name == "shop_of_tests.till.lock"


def test_main_folder_is_named_after_folder(tmp_path):
    """`python folder` runs `folder/__main__.py`, whose stem would not identify it."""
    folder = tmp_path / "till"
    folder.mkdir()
    (folder / "__main__.py").write_text(
        "from dthreading._client.naming import names as naming\n"
        "class Thing:\n"
        "    _dthreading_kind = 'Event'\n"
        "    def __init__(self): self.name = naming.name_for(self, 'Thing').text\n"
        "lock = Thing()\nprint(lock.name)\n"
    )
    done = subprocess.run(
        [sys.executable, str(folder)],
        capture_output=True,
        text=True,
        check=True,
        env={"PYTHONPATH": ":".join(sys.path)},
    )
    assert done.stdout.strip() == "till.lock"


def test_private_name_warns_once_per_call_site(monkeypatch):
    """With a configured group, `self.lock = Lock()` gets one warning that suggests a name."""
    monkeypatch.setattr(config, "is_configured", lambda: True)
    text = """
    class Worker:
        def __init__(self):
            self.guard = Thing()
    workers = [Worker() for _ in range(3)]
    """
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("default")
        run_module(text)
    assert len(caught) == 1
    assert caught[0].category is PrivateNameWarning
    assert caught[0].lineno == 4
    assert "Thing(name=f'app.locks.Worker.guard[{key}]')" in str(caught[0].message)


@pytest.mark.parametrize(
    ("text", "has_gap"),
    [
        ("class A:\n def start(self): self.jobs = Thing()\nA().start()", True),
        ("class A:\n def __init__(self, jobs=None): self.jobs = jobs or Thing()\nA()", True),
        ("class A:\n def __init__(self): self.jobs = [Thing() for _ in range(2)]\nA()", True),
        ("def f():\n class A:\n  def make(self): return Thing()\n A().make()\nf()", True),
        ("def __init__(self): jobs = Thing()\n__init__(None)", True),  # as a dataclass has it
        ("def equip(stage): stage.jobs = Thing()\nequip(equip)", True),
        ("def f():\n def g(): jobs = Thing()\n g()\nf()", False),
        ("def f(): pass\nf.jobs = Thing()", False),
    ],
)
def test_suggested_name_has_a_gap_if_each_instance_makes_an_object(monkeypatch, text, has_gap):
    monkeypatch.setenv("DTHREADING_NAMING", "strict")
    with pytest.raises(AmbiguousName) as caught:
        run_module(text)
    assert ("[{key}]'), where key identifies the instance" in str(caught.value)) == has_gap


@pytest.mark.parametrize(
    "text", ["def make(): return Thing()\nmake()", "[Thing() for _ in range(2)]", "for _ in range(2): jobs = Thing()"]
)
def test_fixed_name_is_suggested_only_for_a_line_that_makes_one_object(monkeypatch, text):
    monkeypatch.setenv("DTHREADING_NAMING", "strict")
    with pytest.raises(AmbiguousName, match=r"if this line makes only one, and otherwise Thing\(name=f'.*\[{key}\]'"):
        run_module(text)


@pytest.mark.parametrize(("mode", "configured"), [("auto", True), (None, False)])
def test_no_warning_when_unconfigured_or_disabled(monkeypatch, mode, configured):
    """Without a configured group private objects are as good as any."""
    monkeypatch.setattr(config, "is_configured", lambda: configured)
    if mode:
        monkeypatch.setenv("DTHREADING_NAMING", mode)
    assert is_private(run_module("def f(): return Thing()\nlock = f()")["lock"])


def test_strict_mode_raises_ambiguous_name(monkeypatch):
    """The error has the line and a suggested name. Explicit and automatic names are accepted."""
    monkeypatch.setenv("DTHREADING_NAMING", "strict")
    with pytest.raises(AmbiguousName, match=r"app\.locks\.py:2: .*Thing\(name="):
        run_module("def f():\n    lock = Thing()\nf()")
    assert run_module("lock = Thing()\nother = Thing(name='x')")["lock"].name == "app.locks.lock"


def test_strict_mode_defers_check_inside_expression(monkeypatch):
    """An enclosing call such as `Condition(Lock(), name="orders")` may still name it, so the error waits for its first
    use.
    """
    monkeypatch.setenv("DTHREADING_NAMING", "strict")
    lock = run_module("def f(): return [Thing()][0]\nlock = f()")["lock"]
    with pytest.raises(AmbiguousName):
        lock.warning.issue()
