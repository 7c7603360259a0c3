# SPDX-License-Identifier: Apache-2.0
"""A class that works in one process works in a group, with all its imports; state outside `self` is rejected."""

import ipaddress
import json
import pickle
import sys
from collections import defaultdict
from pathlib import Path
from typing import Any

import msgpack
import pytest

from dthreading.errors import ChangeUndone, ClassMismatch
from dthreading.objects import named
from dthreading.objects.bundling.bundler import pack, plain_class
from dthreading.objects.ready import Counter
from dthreading.testing import local
from tests.replicas.classes.harness import Led, Replica, module_of

HELPERS = """
import re
WORD = re.compile(r"[a-z]+")
def later(): return Late().value
class Late: value = 4
"""

HEAD = """
import asyncio, base64, dataclasses, functools, hashlib, logging, os.path, re, statistics, struct, threading, uuid
import xml.dom.minidom, zlib, zoneinfo
from datetime import datetime
from operator import itemgetter
from pathlib import Path
from random import choice
from typing import Literal
import attrs, dthreading, numpy
import plain_helpers
from plain_helpers import WORD
from dthreading.objects import reads, replicated

log = logging.getLogger(__name__)
NUMBER, HEADER = re.compile(r"\\d+"), None
HEADER = struct.Struct(">HH")
LOCK = threading.Lock()
FIRST = itemgetter(0)
RULES = {"twice": lambda n: 2 * n}
prices = {"tea": 3}

class Settings:
    def __init__(self, tax): self.tax = tax
SETTINGS = Settings(7)

def twice(function):
    def inner(*arguments): return 2 * function(*arguments)
    return inner

@twice
def bare(n): return n

def adding(k):
    def add(n): return n + k
    return add
add_one, add_two, add_three = adding(1), adding(2), (lambda k: lambda n: n + k)(3)

@functools.cache
def fib(n): return n if n < 2 else fib(n - 1) + fib(n - 2)

@functools.singledispatch
def kind(value): return "thing"
@kind.register
def _(value: int): return "number"

@dataclasses.dataclass
class Order:
    item: str
    _: dataclasses.KW_ONLY
    scale: dataclasses.InitVar[int] = 1
    def __post_init__(self, scale): self.item *= scale

@attrs.define
class Point:
    x: int
    y: int = 0

class Meta(type):
    def __call__(cls, *arguments): return super().__call__(*arguments, "meta")
class Made(metaclass=Meta):
    def __init__(self, *parts): self.parts = parts
    def __getattr__(self, name): return name.upper() if name == "any" else object.__getattribute__(self, name)

class Shape:
    def bigger(self): return Square()
class Square(Shape): pass

async def answer(): return 42

@replicated
class Plainly:
    def __init__(self): self.count, self.lock = 0, dthreading.RLock()
    @functools.cached_property
    def once(self): self.count += 1; return self.count
    @twice
    def doubled(self, n): return n
    def it(self): return {}
"""

EXPRESSIONS = (
    "hashlib.sha256(b'a').hexdigest(), zlib.crc32(b'a'), base64.b64encode(b'a'), uuid.uuid4().version",
    "NUMBER.findall('a1 b22'), WORD.findall('a1'), plain_helpers.WORD.pattern, HEADER.pack(1, 2), FIRST('ab')",
    "log.info('x'), LOCK.locked(), RULES['twice'](2), prices['tea'], SETTINGS.tax, choice([1])",
    "bare(2), add_one(1) + add_two(1) + add_three(1), fib(30), kind(1), kind(''), plain_helpers.later()",
    "Order('a', scale=2), Point(1), Made(1).parts, Made().any, type(Shape().bigger()).__name__",
    "os.path.join('a', 'b'), Path('a') / 'b', xml.dom.minidom.parseString('<a/>').toxml(), statistics.mean([1, 2])",
    "datetime.strptime('3', '%H').replace(tzinfo=zoneinfo.ZoneInfo('UTC')).tzinfo.key, 1j * 1j, asyncio.run(answer())",
    "numpy.arange(3).sum(), self.once, self.once, self.doubled(2), sorted(vars(self)), self.lock.acquire()",
)


@pytest.fixture
def helped(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (tmp_path / "plain_helpers.py").write_text(HELPERS, encoding="utf-8")
    monkeypatch.syspath_prepend(str(tmp_path))
    return tmp_path


@pytest.mark.parametrize("expression", EXPRESSIONS)
def test_expression_using_imports_matches_plain_python(helped: Path, expression: str) -> None:
    cls = module_of(HEAD.replace("return {}", f"return {expression}"), helped).Plainly
    with local.group():
        assert cls().it() == plain_class(cls)().it()


def test_decorated_methods_and_cached_properties_run_in_worker(helped: Path) -> None:
    with local.group():
        plainly = module_of(HEAD, helped).Plainly()
        assert (plainly.once, plainly.once, plainly.doubled(4)) == (1, 1, 8)


ECHO = """
import json, random
from collections import defaultdict
from dthreading.objects import reads, replicated

class Name(str): pass
class Rules:
    def __init__(self): self.seen = []
RULES = Rules()
cache = {}

@replicated
class Echo:
    MARK = random.random()
    def __init__(self): self.count = 0
    def echo(self, value: Name): return value
    def groups(self): return defaultdict(list, a=[1])
    def ring(self): found = []; found.append(found); return found
    def parse(self, text):
        return json.loads(text)
    @reads
    def next(self): self.count += 1; return self.count
    def mark(self): return self.MARK
    def spoil(self): self.count += 1; seen = RULES.seen; seen += [1]
    def remember(self): alias = cache; alias[1] = 2
    def leave(self): self.count += 1; raise SystemExit(3)
"""


@pytest.fixture
def echo(tmp_path: Path) -> Any:
    return module_of(ECHO, tmp_path)


def test_arguments_and_results_keep_their_types(echo: Any) -> None:
    with local.group():
        shared = echo.Echo()
        for value in Path("/a"), ipaddress.ip_network("10.0.0.0/8"), 1 + 2j, echo.Name("Ada"):
            assert (found := shared.echo(value)) == value
            assert type(found) is type(value)
        assert (type(shared.groups()), shared.groups()["b"]) == (defaultdict, [])
        ring = shared.ring()
        assert ring[0] is ring


def test_error_keeps_its_class_and_names_source_line(echo: Any) -> None:
    with local.group(), pytest.raises(json.JSONDecodeError) as raised:
        echo.Echo().parse("{")
    assert raised.value.pos == 1
    assert raised.value.__notes__ == [f'in the group: File "{echo.__file__}", line 20: return json.loads(text)']


def test_mutation_in_read_method_is_persisted(echo: Any) -> None:
    with local.group():
        shared = echo.Echo()
        assert [shared.next(), shared.next()] == [1, 2]
        with pytest.raises(ChangeUndone) as raised:
            shared.leave()
        assert "SystemExit" in str(raised.value.__cause__)
        assert shared.next() == 3


def test_computed_class_attribute_is_same_in_worker(echo: Any) -> None:
    with local.group():
        assert echo.Echo().mark() == plain_class(echo.Echo).MARK


@pytest.mark.parametrize(("method", "name"), [("spoil", "RULES"), ("remember", "cache")])
def test_runtime_mutation_outside_self_is_rejected(echo: Any, method: str, name: str) -> None:
    """The change would be lost with this worker, so the next call does not see it either."""
    with local.group():
        shared = echo.Echo()
        for _ in range(2):
            with pytest.raises(TypeError, match=rf"Echo\.{method}\(\) changes written_\d+\.{name}, .* keep it on self"):
                getattr(shared, method)()
        assert shared.next() == 1


class _Runs:
    def __init__(self, file: Path) -> None:
        self._file = file

    def __reduce__(self) -> Any:
        return Path.touch, (self._file,)


def test_worker_does_not_unpickle_arguments(echo: Any, tmp_path: Path) -> None:
    """Otherwise any caller could run arbitrary code in the worker."""
    replica = Replica(plain_class(echo.Echo))
    body = pickle.dumps([_Runs(tmp_path / "touched")])
    foreign = msgpack.ExtType(3, msgpack.packb(["object", "subprocess.Popen", {}]))
    for arguments in body, msgpack.packb(msgpack.ExtType(4, body)), msgpack.packb([foreign]):
        with pytest.raises(TypeError, match="the arguments of echo"):
            replica.handle.call("echo", arguments)
    assert not (tmp_path / "touched").exists()


def test_missing_package_error_names_package(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "site-packages").mkdir()
    (tmp_path / "site-packages" / "only_here.py").write_text("def one(): return 1\n", encoding="utf-8")
    with monkeypatch.context() as patched:
        patched.syspath_prepend(str(tmp_path / "site-packages"))
        cls = module_of("from only_here import one\nclass A:\n    def f(self): return one()\n", tmp_path).A
        assert pack(cls).packages
        replica = Replica(cls)
    monkeypatch.delitem(sys.modules, "only_here")
    with pytest.raises(ClassMismatch, match="its class needs the package only_here: install that for"):
        replica.call("f")


def test_ready_made_classes_need_no_registration() -> None:
    led = Led()
    led.name = pack(plain_class(Counter)).program.name
    assert led.say(led.attach(5), "add", 2) == 7
    with local.group() as group:
        assert named("counter", Counter).add() == 1
        assert not group.machine.classes.definitions


@pytest.mark.parametrize("line", ["limit = 3; double = lambda n: 2 * n", "if True: double = lambda n: 2 * n"])
def test_function_sharing_source_line_is_bundled_alone(line: str, tmp_path: Path) -> None:
    module = module_of(f"{line}\nclass Own:\n    def of(self, n): return double(n)\n", tmp_path)
    assert Replica(module.Own).call("of", 4) == 8


@pytest.mark.parametrize(
    "line",
    [
        "double = lambda n: 2 * n; other = lambda n: n",
        "other = lambda n: n; double = lambda n: 2 * n",
        "double = lambda n: sum(map(lambda one: one, [n, n])); other = lambda: 0",
        "other = lambda: 0; double = lambda n: n + n if n else 0",
        "times = lambda k: lambda n: k * n\ndouble = times(2)",
    ],
)
def test_lambdas_on_one_line_are_distinguished(line: str, tmp_path: Path) -> None:
    module = module_of(f"{line}\nclass Own:\n    def of(self, n): return double(n)\n", tmp_path)
    assert Replica(module.Own).call("of", 4) == 8


def test_lambda_without_own_assignment_is_rejected(tmp_path: Path) -> None:
    text = "other = lambda: 0; double, k = lambda n: 2 * n, 1\nclass Own:\n    def of(self, n): return double(n)\n"
    with pytest.raises(TypeError, match="write it with def"):
        pack(module_of(text, tmp_path).Own)
