# SPDX-License-Identifier: Apache-2.0
"""A container that a module fills while it is imported is a constant; one that changes later is refused."""

import sys
from pathlib import Path

import pytest

from dthreading.errors import ClassMismatch
from dthreading.testing import local
from tests.replicas.classes.harness import Plain, Replica, module_of

USE = "class It:\n    def run(self): return [rule(10) for rule in RULES]\n"
BY_KEY = "class It:\n    def run(self): return [(key, rule(10)) for key, rule in RULES.items()]\n"
RULE = "RULES = []\ndef rule(function):\n    RULES.append(function)\n    return function\n"
TWO = "@rule\ndef less(n): return n - 1\n@rule\ndef twice(n): return n * 2\n"
ON = (
    "RULES = {}\ndef on(key):\n    def add(function):\n        assert key not in RULES\n"
    "        RULES[key] = function\n        return function\n    return add\n"
)

FILLED = {
    "decorator": RULE + TWO + USE,
    "below the class": RULE + USE + TWO,
    "lower case": (RULE + TWO + USE).replace("RULES", "rules"),
    "decorator with an argument": ON + TWO.replace("@rule", "@on('a')", 1).replace("@rule", "@on('b')") + BY_KEY,
    "entry that the class calls": RULE + TWO + "class It:\n    def run(self): return twice(1), RULES[0](1), len(RULES)",
    "functions of one name": RULE + TWO.replace("less", "_").replace("twice", "_") + USE,
    "decorator that returns None": RULE.replace("    return function\n", "") + TWO + USE,
    "lambdas": "RULES = {}\nfor k in (1, 2):\n    RULES[k] = lambda n, k=k: n + k\n" + BY_KEY,
    "statements": "RULES = [abs]\nRULES += [str]\nRULES.append(float)\n" + USE,
    "function that is called": "RULES = []\ndef load(): RULES.extend([abs, str])\nload()\n" + USE,
    "defaultdict": (
        "import collections\nRULES = collections.defaultdict(list)\nRULES['a'].append(1)\n"
        "class It:\n    def run(self): return RULES['a']"
    ),
    "subclasses": (
        "RULES = []\nclass Rule:\n    def __init_subclass__(cls): RULES.append(cls)\n"
        "    def __init__(self, n): self.n = n * self.k\nclass A(Rule): k = 2\nclass B(A): k = 3\n"
        "class It:\n    def run(self): return [rule(10).n for rule in RULES]"
    ),
    "subclasses in a class attribute": (
        "class Rule:\n    known = {}\n    def __init_subclass__(cls, key): Rule.known[key] = cls\n"
        "class A(Rule, key=1): pass\nclass B(A, key=2): pass\n"
        "class It:\n    def run(self): return {key: cls.__name__ for key, cls in Rule.known.items()}"
    ),
    "methods": (
        f"{ON}class It:\n    @on('a')\n    def a(self): return 1\n"
        "    def run(self): return [rule(self) for rule in RULES.values()]"
    ),
}

CHANGED_LATER = {
    "by a function that nothing here calls": "RULES = []\ndef add(rule): RULES.append(rule)\n" + USE,
    "by a method": RULE + USE + "    def add(self): rule(abs)\n",
    "by the main program": RULE + USE + "if __name__ == '__main__':\n    rule(abs)\n",
}


@pytest.mark.parametrize("name", FILLED)
def test_table_filled_at_import_matches_plain_python(name: str, tmp_path: Path) -> None:
    cls = module_of(FILLED[name], tmp_path).It
    assert Replica(cls).call("run") == Plain(cls).call("run")


@pytest.mark.parametrize("name", CHANGED_LATER)
def test_table_that_changes_later_is_refused(name: str, tmp_path: Path) -> None:
    with pytest.raises(TypeError, match=r"RULES, which \w+ uses, is a list that changes"):
        Replica(module_of(CHANGED_LATER[name], tmp_path).It)


def test_object_made_before_table_is_full_sees_all_entries(tmp_path: Path) -> None:
    text = f"from dthreading.objects import named, replicated\n{RULE}@replicated\n{USE}it = named('it', It)\n"
    with local.group():
        assert module_of(text + TWO, tmp_path).it.run() == [9, 20]
        with pytest.raises(TypeError, match="RULES, which is still being filled in line 14"):
            module_of(f"{text}it.run()\n{TWO}", tmp_path)


@pytest.mark.parametrize("entry", ["@rule\ndef more(n): return n + 1", "rule(lambda n: n + 1)"])
def test_table_filled_by_another_module_is_complete_or_refused(
    entry: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "rules_of_users.py").write_text(RULE + TWO, encoding="utf-8")
    monkeypatch.syspath_prepend(str(tmp_path))
    monkeypatch.delitem(sys.modules, "rules_of_users", raising=False)
    replica = Replica(module_of(f"from rules_of_users import RULES, rule\n{entry}\n{USE}", tmp_path).It)
    if "lambda" in entry:
        with pytest.raises(ClassMismatch, match="RULES is also filled outside of its file"):
            replica.call("run")
    else:
        assert replica.call("run") == [9, 20, 11]
