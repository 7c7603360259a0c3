# SPDX-License-Identifier: Apache-2.0
"""A worker runs what plain Python runs, where names are ambiguous. Classes that 0.5.0 got right keep their digests."""

import asyncio
from unittest import mock

import pytest

from dthreading.errors import ClassMismatch, ClassRefused
from dthreading.objects import attaching, awaited, named, replicated
from dthreading.objects.bundling.bundler import pack
from tests.internals import target_of
from tests.replicas.classes import harness
from tests.replicas.classes.harness import Replica, module_of

IMPORTS = "import cmath, collections, dataclasses, enum, json, math, pickle, typing\nfrom typing import ClassVar\n"
OTHER = "OTHER = [cmath.sqrt]\ndef other(): return OTHER[0](4)\n"
CYCLE = "def root(): return ROOTS[0](4)\nROOTS = [math.sqrt, root]\n"
PARSERS = "".join(f"class {name}:\n @staticmethod\n def parse(): return {name!r}\n" for name in "AB")
KINDS = "".join(f"class {name}:\n class Kind(enum.Enum): X = {name!r}\n" for name in "AB")
REGISTRY = "class Registry:\n def put(self, name): self.name = name\nregistry = Registry()\nregistry.put('')\n"
RECORD = "@dataclasses.dataclass\nclass Row:\n"
SHAPE = "import abc\nclass Shape(abc.ABC):\n def area(self): return 0\nclass Dot: pass\n"
FAMILY = "class A:\n @classmethod\n def all(cls): return [c.all() for c in cls.__subclasses__()]\nclass B(A): pass\n"

CORRECTED = [
    (FAMILY, "getattr(A, 'ALL'.lower())()"),
    (FAMILY + SHAPE + "class Disc(Shape):\n def area(self): return A.all()", "A, Shape.__subclasses__()[0]().area()"),
    ("ROOTS = [math.sqrt, cmath.sqrt]", "[f(4) for f in ROOTS]"),
    ("ROOTS = [math.sqrt, cmath.sqrt, math.sqrt, math.exp, cmath.exp]", "[f(4) for f in ROOTS]"),
    ("ROOTS = {0: [math.sqrt], 1: [cmath.sqrt]}", "ROOTS[0][0](4)"),
    ("ROOTS = {math.sqrt, cmath.sqrt}", "len(ROOTS)"),
    ("ROOTS = [math.sqrt]\nROOTS.append(cmath.sqrt)", "ROOTS[0](4)"),
    ("class sqrt(int): pass\nROOTS = [sqrt, math.sqrt]", "[f(4) for f in ROOTS]"),
    (OTHER + "ROOTS = [math.sqrt, other]", "ROOTS[0](4)"),
    (OTHER + CYCLE, "root(), other()"),
    ("FORMATS = {'json': json.dumps, 'pickle': pickle.dumps}", "[f(1) for f in FORMATS.values()]"),
    ("def f(): return 1\nold = f\ndef f(): return 2\nBOTH = [old, f]", "[g() for g in BOTH]"),
    ("def make(n):\n def get(): return n\n return get\nBOTH = [make(1), make(2)]", "[g() for g in BOTH]"),
    (PARSERS + "BOTH = [A.parse, B.parse]", "[f() for f in BOTH]"),
    (PARSERS + "def parse(): return 0\nONE = [A.parse]", "parse(), ONE[0]()"),
    (PARSERS + "def parse(): return 0\nalias = A.parse", "parse(), alias()"),
    (KINDS + "BOTH = [A.Kind.X, B.Kind.X]", "[kind.value for kind in BOTH]"),
    ("class Level: LOW = 1\nclass Other:\n class Level: LOW = 5", "Level.LOW, Other.Level.LOW"),
    ("class Level: LOW = 1\ndef other():\n class Level: LOW = 5", "Level.LOW"),
    ("P = collections.namedtuple('P', 'x')\nclass Other:\n class P: pass", "P(1)"),
    (RECORD + " most: 'ClassVar[int]' = 3\n x: int = 0", "Row(1), Row(1).most"),
    (RECORD + " most: 'typing.ClassVar[int]' = 3\n x: int", "Row(1)"),
    (RECORD + " seed: 'dataclasses.InitVar[int]'\n _: 'dataclasses.KW_ONLY'\n x: int = 0", "Row(1)"),
    ("LIMIT = 3\nclass Box:\n LIMIT = LIMIT", "Box.LIMIT"),
    ("LIMIT = 3\nclass Box:\n TWICE = 2 * LIMIT\n LIMIT = 1", "Box.LIMIT, Box.TWICE"),
    ("max = 3\n" + RECORD + " max: int = max", "Row()"),
    ("def f(): return 1\nclass Box:\n f = staticmethod(f)", "Box.f()"),
    ("class Meta: x = 1\nclass Box:\n class Meta(Meta): y = 2", "Box.Meta.x, Box.Meta.y"),
    (REGISTRY + "for f in [math.exp]: registry.put(f.__name__)", "registry.name"),
    (REGISTRY + "if math.exp.__name__: registry.put(__name__)", "registry.name"),
    (SHAPE + "Shape.register(Dot)\nShape.register(int)", "isinstance(Dot(), Shape), issubclass(int, (str, Shape))"),
    (SHAPE + "Shape.register(int)\ndef f(x):\n match x:\n  case Shape(): return 1", "f(5)"),
    ("import numbers\nclass Dot: pass\nnumbers.Real.register(Dot)", "isinstance(Dot(), numbers.Number)"),
    (SHAPE + "class Disc(Shape): pass", "Shape.__subclasses__()"),
    ("class A:\n @classmethod\n def all(cls): return cls.__subclasses__()\nclass B(A): pass", "A.all()"),
]
UNCHANGED = [
    (FAMILY, "A.__name__", "36cd85d6"),
    (SHAPE + "Shape.register(Dot)\nclass Disc(Shape): pass", "Shape().area(), Dot", "cdcef455"),
    (SHAPE + "Shape.register(Dot)", "isinstance(1, Shape)", "28182594"),
    (SHAPE + "class Disc(Shape): pass", "Shape.__subclasses__(), Disc", "1f676342"),
    ("def roots(): return [math.sqrt, cmath.sqrt]", "[f(4) for f in roots()]", "a5241319"),
    ("ROOTS = [math.sqrt, math.sqrt, cmath.exp]", "[f(4) for f in ROOTS]", "6825c779"),
    ("ROOTS = (math.sqrt, cmath.sqrt)", "[f(4) for f in ROOTS]", "35fe148a"),
    ("ROOTS = [math.sqrt, cmath.sqrt, lambda x: x]", "[f(4) for f in ROOTS]", "834c7e21"),
    ("ALL = {json.dump, json.dumps, math.exp, math.exp2, 1}", "len(ALL)", "d053e277"),
    ("POWERS = [pow, math.pow]", "[f(2, 2) for f in POWERS]", "19ea0abb"),
    ("import dthreading.queue, queue\nQS = [queue.Queue, dthreading.queue.Queue]", "QS[0]().qsize()", "c64efc69"),
    (OTHER + "ROOTS = [math.sqrt]", "ROOTS[0](4), other()", "aec03f59"),
    (OTHER + "ROOTS = [other, math.sqrt]", "ROOTS[0](), ROOTS[1](4)", "a6756974"),
    (OTHER + CYCLE, "other(), root()", "1507a614"),
    (PARSERS + "def parse(): return ONE[0]() * 2\nONE = [A.parse]", "parse()", "e6c514cc"),
    ("class Level: LOW = 1\nclass Other:\n class Level: LOW = 1", "Level.LOW", "8911bb3b"),
    ("class Level: LOW = 5\nclass Level: LOW = 1", "Level.LOW", "8911bb3b"),
    ("class Level:\n LOW = 1\n def f(self): pass\nclass Other:\n class Level: LOW = 5", "Level.LOW", "c75406ff"),
    ("class Box:\n most: 'ClassVar[int]' = 3", "Box.most", "baa2a572"),
    (RECORD + " x: 'list[int]'\n y: 'no type' = 0", "Row([])", "c30a020b"),
    ("LIMIT = 3\nclass Box:\n LIMIT = LIMIT", "Box.LIMIT, LIMIT", "53dc8c2d"),
    ("LIMIT = 3\nclass Box:\n LIMIT = 1\n TWICE = 2 * LIMIT", "Box.TWICE", "6086fe97"),
    (REGISTRY + "if __name__ == '__main__': registry.put('main')", "registry.name", "3a709338"),
    ("from dthreading.objects.ready import Election\nclass Mine(Election): pass", "Mine.__name__", "30db4214"),
]
"""Each ends with the start of the digest that release 0.5.0 gives the class."""

INEXACT = [
    (RECORD + " x: int\n most: 'ClassVar[int]' = 3", "Row(1).x, Row.most", "a3ca150b"),
    (SHAPE + "Shape.register(Dot)", "isinstance(1, Shape), Dot", "e704fd0a"),
    (SHAPE + "class Disc(Shape): pass", "Dot in Shape.__subclasses__()", "a6463555"),
    (REGISTRY + "for f in [math.exp]: registry.last = f.__name__", "registry.name", "3a709338"),
    ("LIMIT = 3\nclass Box:\n LIMIT = 1 or LIMIT", "Box.LIMIT", "07dbddf2"),
]
"""Likewise. Release 0.5.0 left something out of these, which does not affect their results."""


def class_that_returns(result, definitions, folder):
    return module_of(f"{IMPORTS}{definitions}\nclass It:\n def run(self): return repr(({result}))\n", folder).It


@pytest.mark.parametrize(("definitions", "result"), CORRECTED)
def test_worker_agrees_with_python(definitions, result, tmp_path):
    cls = class_that_returns(result, definitions, tmp_path)
    assert Replica(cls).call("run") == cls().run()


@pytest.mark.parametrize(("definitions", "result", "digest"), UNCHANGED)
def test_digest_of_a_correct_class_is_unchanged(definitions, result, digest, tmp_path, monkeypatch):
    monkeypatch.setattr(harness, "_numbers", iter(["unchanged"]))  # the module's name is part of the digest
    cls = class_that_returns(result, definitions, tmp_path)
    assert pack(cls).program.digest.startswith(digest)
    assert Replica(cls).call("run") == cls().run()


def test_namesakes_that_no_statement_makes_are_refused(tmp_path):
    text = "def make():\n both = [A.parse, B.parse]\n class It:\n  def run(self): return both[0]()\n return It"
    with pytest.raises(TypeError, match=r"A\.parse and another parse: rename"):
        pack(module_of(PARSERS + text, tmp_path).make())


@pytest.mark.parametrize(("definitions", "result", "digest"), INEXACT)
def test_class_that_servers_have_from_0_5_0_is_refused(definitions, result, digest, group, tmp_path, monkeypatch):
    monkeypatch.setattr(harness, "_numbers", iter(["unchanged"]))
    cls = class_that_returns(result, definitions, tmp_path)
    program = pack(cls, is_exact=False).program
    assert program.digest.startswith(digest)
    shared = replicated(cls)
    first = named("it", shared)
    with mock.patch.object(attaching, "register_class", side_effect=ClassMismatch("only an operator adds classes")):
        with pytest.raises(ClassMismatch):
            first.run()
        group.own.define(target_of(first).namespace, 1, program.encode(), replaces=True)
        for run in first.run, first.run, lambda: asyncio.run(awaited(named("it", replicated(cls))).run()):
            with pytest.raises(ClassRefused, match=r"0\.5\.0.*raise its version"):
                run()
    assert named("it", replicated(version=2)(cls)).run() == cls().run()


def test_confused_names_have_no_earlier_digest(tmp_path):
    info = replicated(class_that_returns("ROOTS", "ROOTS = [math.sqrt, cmath.sqrt]", tmp_path))._shared_info
    assert info.digest_after(info.digest) is None


def test_subclass_that_cannot_be_sent_is_refused_except_for_attributes(group, tmp_path):
    definitions = SHAPE + "n = 0\nclass Disc(Shape):\n def area(self):\n  global n\n  n += 1"
    text = "class It:\n def __init__(self): self.size = 1\n def run(self): return Dot in Shape.__subclasses__()"
    cls = module_of(f"{IMPORTS}{definitions}\n{text}\n", tmp_path).It
    shared = named("it", replicated(cls))
    with pytest.raises(ClassRefused, match=r"may give other results.*global.*raise the version"):
        shared.run()
    assert shared.size == 1
