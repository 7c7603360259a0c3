# SPDX-License-Identifier: Apache-2.0
"""A module's constants have the same values in a worker."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from dthreading.objects import named, replicated
from tests.replicas.classes.harness import Replica, module_of


@pytest.mark.parametrize("field", ["x: int", "x: int = 0"])
@pytest.mark.parametrize("kinds", ["(Point,)", "frozenset([Point])", "[Point]", "(Point, Point(2))"])
def test_constant_may_contain_a_frozen_dataclass_itself(field: str, kinds: str, tmp_path: Path) -> None:
    text = (
        f"import dataclasses\n@dataclasses.dataclass(frozen=True)\nclass Point:\n    {field}\nKINDS = {kinds}\n"
        "class It:\n    def run(self): return type(Point(1)) in KINDS\n"
    )
    assert Replica(module_of(text, tmp_path).It).call("run") is True


@pytest.mark.parametrize("target", ["TABLE['twice']", "Holder.twice"])
def test_lambda_that_is_not_assigned_to_a_name_is_refused(target: str, tmp_path: Path) -> None:
    text = (
        f"TABLE = {{}}\nclass Holder: pass\n{target} = lambda n: 2 * n\ntwice = {target}\n"
        "class It:\n    def run(self): return twice(1)\n"
    )
    with pytest.raises(TypeError, match="lambda is not assigned to a name"):
        Replica(module_of(text, tmp_path).It)


def class_that_returns(result: str, definitions: str, folder: Path) -> Any:
    text = f"import cmath, math\n{definitions}\nclass It:\n    def run(self): return repr(({result}))\n"
    return module_of(text, folder).It


OTHER = "OTHER = [cmath.sqrt]\ndef other(): return OTHER[0](4)\n"
CYCLE = "def root(): return ROOTS[0](4)\nROOTS = [math.sqrt, root]\n"


@pytest.mark.parametrize(
    ("definitions", "result"),
    [
        ("ROOTS = [math.sqrt, cmath.sqrt]", "ROOTS[0](4)"),
        ("ROOTS = [math.sqrt, cmath.sqrt, math.sqrt, math.exp, cmath.exp]", "ROOTS[1](4)"),
        ("ROOTS = {0: [math.sqrt], 1: [cmath.sqrt]}", "ROOTS[0][0](4)"),
        ("ROOTS = [math.sqrt]\nROOTS.append(cmath.sqrt)", "ROOTS[0](4)"),
        ("class sqrt(int): pass\nROOTS = [sqrt, math.sqrt]", "ROOTS[0](4)"),
        (OTHER + "ROOTS = [math.sqrt, other]", "ROOTS[0](4)"),
        (OTHER + CYCLE, "root(), other()"),
    ],
)
def test_constant_with_wrong_target_warns_once(definitions: str, result: str, tmp_path: Path) -> None:
    cls = class_that_returns(result, definitions, tmp_path)
    assert Replica(cls).call("run") != cls().run()
    shared = replicated(cls)
    with pytest.warns(RuntimeWarning, match=r"ROOTS has c?math.sqrt in place of \w+.sqrt") as caught:
        named("one", shared)
    assert [warning.filename for warning in caught] == [__file__]
    named("two", shared)  # a warning would fail the test


@pytest.mark.parametrize(
    ("definitions", "result"),
    [
        pytest.param("def roots(): return [math.sqrt, cmath.sqrt]", "[f(4) for f in roots()]", id="workaround"),
        ("ROOTS = [math.sqrt, cmath.sqrt]", "'unused'"),
        ("ROOTS = [math.sqrt, math.sqrt, cmath.exp]", "[f(4) for f in ROOTS]"),
        ("ROOTS = (math.sqrt, cmath.sqrt)", "[f(4) for f in ROOTS]"),
        ("ROOTS = [math.sqrt, cmath.sqrt, lambda x: x]", "[f(4) for f in ROOTS]"),
        ("POWERS = [pow, math.pow]", "[f(2, 2) for f in POWERS]"),
        ("import dthreading.queue, queue\nKINDS = [queue.Queue, dthreading.queue.Queue]", "KINDS[0]().qsize()"),
        (OTHER + "ROOTS = [math.sqrt]", "ROOTS[0](4), other()"),
        (OTHER + "ROOTS = [other, math.sqrt]", "ROOTS[0](), ROOTS[1](4)"),
        (OTHER + CYCLE, "other(), root()"),
    ],
)
def test_constant_with_right_targets_does_not_warn(definitions: str, result: str, tmp_path: Path) -> None:
    cls = class_that_returns(result, definitions, tmp_path)
    assert Replica(cls).call("run") == cls().run()
    named("one", replicated(cls))  # a warning would fail the test


@pytest.mark.parametrize("scope", ["class Other", "def other()"])
def test_class_that_is_confused_with_a_nested_one_warns(scope: str, tmp_path: Path) -> None:
    cls = class_that_returns("Level.LOW", f"class Level: LOW = 1\n{scope}:\n    class Level: LOW = 5", tmp_path)
    assert Replica(cls).call("run") != cls().run()
    with pytest.warns(RuntimeWarning, match=r"ther\.(<locals>\.)?Level takes the place of Level.*rename"):
        named("one", replicated(cls))


@pytest.mark.parametrize(
    "definitions",
    [
        "class Level: LOW = 1\nclass Other:\n    class Level: LOW = 1",
        "class Level: LOW = 5\nclass Level: LOW = 1",
        "class Level:\n    LOW = 1\n    def method(self): pass\nclass Other:\n    class Level: LOW = 5",
    ],
)
def test_harmless_class_of_the_same_name_does_not_warn(definitions: str, tmp_path: Path) -> None:
    cls = class_that_returns("Level.LOW", definitions, tmp_path)
    assert Replica(cls).call("run") == cls().run()
    named("one", replicated(cls))  # a warning would fail the test
