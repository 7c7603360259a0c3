# SPDX-License-Identifier: Apache-2.0
"""A module's constants have the same values in a worker."""

from pathlib import Path

import pytest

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


@pytest.mark.parametrize("wrap", ["{}", "({},)", "[{}]", "frozendict(inner={})"])
def test_frozendict_has_the_programs_value(wrap: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    prices = wrap.format("frozendict(tea=os.environ.get('TEA_PRICE'), kind=int, sizes=[1])")
    text = f"import os\nPRICES = {prices}\nclass It:\n    def run(self): return repr(PRICES)\n"
    monkeypatch.setenv("TEA_PRICE", "7")
    module = module_of(text, tmp_path)
    monkeypatch.delenv("TEA_PRICE")
    assert Replica(module.It).call("run") == repr(module.PRICES)


@pytest.mark.parametrize("made", ["MISSING = sentinel('MISSING')", "from dataclasses import MISSING"])
def test_sentinel_keeps_its_identity_as_an_argument(made: str, tmp_path: Path) -> None:
    text = f"{made}\nclass It:\n    def run(self, one, many): return [one is MISSING, many[0] is MISSING]\n"
    module = module_of(text, tmp_path)
    assert Replica(module.It).call("run", module.MISSING, [module.MISSING]) == [True, True]
