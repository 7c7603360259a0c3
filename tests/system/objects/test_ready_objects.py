# SPDX-License-Identifier: Apache-2.0
"""Each ready-made object, used by three processes at once and then looked at by another one."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from dthreading.objects import named, ready
from tests.cluster import ROOT
from tests.system.programs import PATIENCE_S, temporary_home, unconfigured_environment

BEGIN = """
import sys
from dthreading.objects import named, within
from dthreading.objects.ready import *
number = int(sys.argv[1])
"""

USED = {
    "Counter": (
        (
            "shared = named('a', Counter)\nmine = [shared.add() for _ in range(50)]\nassert mine == sorted(set(mine))\n"
            "assert shared.reached(150) == 150"
        ),
        "assert named('a', Counter).value() == 150",
    ),
    "Stack": (
        (
            "shared = named('a', Stack)\nfor item in range(20): shared.push((number, item))\n"
            "for _ in range(20): shared.pop()"
        ),
        "shared = named('a', Stack)\nshared.push(1); shared.push(2)\nassert (len(shared), shared.pop()) == (2, 2)",
    ),
    "Log": (
        (
            "shared = named('a', Log)\nat = shared.append(number)\nseen = []\n"
            "while len(seen) < 3: seen += shared.read(len(seen))\nassert (at, number) in seen\n"
            "assert sorted(entry for _, entry in seen) == [0, 1, 2]"
        ),
        "assert [at for at, _ in named('a', Log).read(1)] == [1, 2]",
    ),
    "Members": (
        (
            "shared = named('a', Members)\nshared.join(number)\nversion, here = shared.changed()\n"
            "seen = set(here)\nwhile len(seen) < 3:\n    version, here = shared.changed(version)\n    seen |= set(here)"
        ),
        (
            "shared = named('a', Members)\nversion, here = shared.changed(-1)\n"
            "while here: version, here = shared.changed(version)"
        ),
    ),
    "Election": (
        "shared = named('a', Election)\nfence = shared.lead(number)\nassert shared.leader() == (number, fence)",
        "shared = named('a', Election)\nfence = shared.lead('last')\nassert shared.leader() == ('last', fence)",
    ),
    "Config": (
        (
            "shared = named('a', Config)\nshared.set(f'here/{number}', 1, ephemeral=True)\n"
            "while True:\n    value, version = shared.get('sum')\n"
            "    try: shared.set('sum', (value or 0) + 1, version)\n"
            "    except ValueError: continue\n    break\n"
            "while value != 3: value, version = shared.watch('sum', version if value else 0)"
        ),
        (
            "shared = named('a', Config)\nassert shared.get('sum')[0] == 3\n"
            "for name in shared.names('here/'):\n    shared.watch(name, shared.get(name)[1] or -1)"
        ),
    ),
    "JobManager": (
        (
            "shared = named('a', JobManager, 30)\nfor job in range(5): shared.put(job)\n"
            "if number == 0: shared.take()\nelse:\n    for _ in range(7): assert shared.finish(shared.take()[0])"
        ),
        "shared = named('a', JobManager, 30)\nassert shared.finish(shared.take()[0])\nshared.join()",
    ),
    "RateLimiter": (
        "shared = named('a', RateLimiter, 2, seconds=0.2)\nfor _ in range(3): shared.take()",
        (
            "import time\nshared = named('b', RateLimiter, 1, seconds=600)\nshared.take()\n"
            "try: within(0.1, shared.take)\nexcept TimeoutError: pass\nelse: raise AssertionError"
        ),
    ),
    "Claim": (
        "shared = named('a', Claim)\nif token := shared.take(600): named('tokens', Stack).push(token)",
        (
            "shared, tokens = named('a', Claim), named('tokens', Stack)\nassert len(tokens) == 1\n"
            "assert shared.take(1) is None\nassert shared.release(tokens.pop())\nassert shared.take(1)"
        ),
    ),
    "Bank": (
        "shared = named('a', Bank)\nshared.deposit('x', 10)\nfor _ in range(10): shared.transfer('x', 'y', 1)",
        (
            "shared = named('a', Bank)\ntry: shared.transfer('x', 'y', 1)\n"
            "except ValueError as error: assert str(error) == 'x has 0, not 1', error\nelse: raise AssertionError\n"
            "assert (shared.balance('x'), shared.balance('y')) == (0, 30)"
        ),
    ),
    "BinaryTree": (
        "shared = named('a', BinaryTree)\nfor key in range(number, 60, 3): assert shared.add(key * 7 % 60)",
        (
            "shared = named('a', BinaryTree)\nassert list(shared) == list(range(60))\n"
            "assert (len(shared), 59 in shared, 60 in shared, shared.add(3)) == (60, True, False, False)"
        ),
    ),
}


@pytest.fixture(scope="module")
def home() -> Iterator[Path]:
    with temporary_home() as folder:
        yield folder


def test_every_ready_object_has_a_test_program() -> None:
    assert sorted(USED) == ready.__all__


@pytest.mark.parametrize("name", USED)
def test_ready_object_is_shared_by_several_processes(name: str, home: Path, tmp_path: Path) -> None:
    for script, text in zip(("at_once.py", "afterwards.py"), USED[name], strict=True):
        (tmp_path / script).write_text(BEGIN + text, encoding="utf-8")

    def start(script: str, number: int) -> subprocess.Popen[str]:
        return subprocess.Popen(
            [sys.executable, script, str(number)], cwd=tmp_path,
            # The folders of the cases differ only in a number, so they would count as releases of one program.
            env=unconfigured_environment(home, PYTHONPATH=str(ROOT), DTHREADING_NAMESPACE=name),
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
        )  # fmt: skip

    programs = [start("at_once.py", number) for number in range(3)]
    assert [program.communicate(timeout=PATIENCE_S)[0] for program in programs] == [""] * 3
    assert start("afterwards.py", 3).communicate(timeout=PATIENCE_S)[0] == ""


def test_name_argument_raises_type_error_suggesting_named() -> None:
    with pytest.raises(TypeError, match=r"^Counter\(\) takes no name: write named\('visits', Counter\)$"):
        ready.Counter(name="visits")  # type: ignore[call-arg]
    with pytest.raises(TypeError, match=r"^Election\(\) takes no name: write named\('planner', Election\)$"):
        ready.Election("planner")  # type: ignore[call-arg]
    with pytest.raises(TypeError, match=r"write named\('visits', Counter\)$"):
        named("visits", ready.Counter())  # type: ignore[call-overload, operator, unused-ignore]
