# SPDX-License-Identifier: Apache-2.0
"""A change through a chain of subscripts is written at once, although the program keeps the object that it changes."""

import copy
import textwrap
from types import SimpleNamespace

import pytest

from dthreading import Dict
from tests.internals import stored_value

CHANGES = [
    "x['stage']['n'] = 1", "x['stage'][key] += 1", "del x['stage'][key]", "x['stage'].update(**{key: 2})",
    "x['stage'][f'{key!r:>5}s'] = 1", "x['stage'][key.upper() + 'a'] = 1", "x['stage'][key, -len(key)] = 1",
    "x['stage'][key if x else 0] = 1", "x['stage'][key or 0] = 1", "x['stage'][max([key], key=len)] = 1",
    "x['stage'][key == 'n'] = 1", "x['stage'][x['stage']['n']] = 1", "x['stage'][key], x['stage'][1] = 1, 2",
    "x['stage']['log'].append([])", "x['stage']['log'].extend(n for n in (1, 2))", "x['stage']['log'][:1] = [7, 8]",
    "x['stage']['log'][len(key):] = []", "x['stage']['log'][len(key):] += [1]", "del x['stage']['log'][::2]",
    "x['stage']['log'] += [1]", "x['stage']['log'].sort(reverse=True)", "assert x['stage']['log'].pop() == 2",
    "x['stage']['tags'].add(2)", "x['stage']['tags'].pop()", "x['stage']['pair'][1].append(1)",
]  # fmt: skip

READS = [
    "found = x['stage']", "found = x['stage']; key[0]", "found = [x['stage']][0]", "found = (x['stage'], key)[0]",
    "found = {key: x['stage']}[key]", "found = dict(n=x['stage'])[key]", "found = x['stage'] or key[0]",
    "found = x['stage'] if key else key[0]", "(found := x['stage'])[key]", "found, _ = x['stage'], key[0]",
    "box = {}; box[key] = x['stage']; found = box[key]", "box = [0]; box[0] = found = x['stage']",
    "found = x['stage'].get.__self__", "found = x['stage'] is stage is stage and stage",
    "found = max(x['stage'], key[0], key=len)", "found = [x['stage'] for _ in key].pop()",
    "found = next(map(x.__getitem__, ['stage']))", "found = x['stage']['log'] is stage['log'] and stage",
    "match x['stage']:\n case {'n': 0} as found: pass",
]  # fmt: skip


def written(shared):
    """What the group has, without the check of inserted objects that precedes a call."""
    return stored_value(shared, "job")


def in_module(statements, **names):
    exec(statements, names)


def in_function(statements, **names):
    exec(f"def run({', '.join(names)}):\n{textwrap.indent(statements, ' ')}", defined := {})
    defined["run"](**names)


@pytest.fixture
def stage():
    return {"n": 0, "log": [1, 2], "tags": {1}, "pair": (0, [])}


@pytest.fixture
def shared(stage):
    jobs = Dict(job={}, name="jobs")
    jobs["job"]["stage"] = stage
    return jobs


@pytest.mark.parametrize("run", [in_module, in_function])
@pytest.mark.parametrize("statement", CHANGES)
def test_chained_change_is_written_at_once(shared, stage, run, statement):
    plain = {"stage": copy.deepcopy(stage)}
    run(statement, x=shared["job"], key="n")
    run(statement, x=plain, key="n")
    assert written(shared) == {"stage": stage} == plain


@pytest.mark.parametrize("run", [in_module, in_function])
@pytest.mark.parametrize("statement", READS)
def test_other_read_gives_the_inserted_object(shared, stage, run, statement):
    run(f"{statement}\nassert found is stage", x=shared["job"], key="n", stage=stage)


def test_chained_change_is_written_after_the_interpreter_has_specialized_it(shared):
    job = shared["job"]
    for number in range(80):
        job["stage"]["log"][0] = number
        assert written(shared)["stage"]["log"] == [number, 2]


@pytest.mark.parametrize(
    ("statement", "error"),
    [
        ("x['stage'].append(1)", AttributeError),
        ("x['stage']['tags'][0] = 1", TypeError),
        ("x['stage']['log'].remove(9)", ValueError),
        ("x['stage']['log'].append(lambda: 0)", TypeError),
    ],
)
def test_chained_change_that_fails_changes_nothing(shared, stage, statement, error):
    before = copy.deepcopy(stage)
    with pytest.raises(error):
        in_module(statement, x=shared["job"])
    assert written(shared)["stage"] == stage == before


def test_chained_append_keeps_that_of_another_writer(shared, stage, other):
    job = shared["job"]
    with other:
        Dict(name="jobs")["job"]["stage"]["log"].append(3)
    job["stage"]["log"].append(4)
    assert written(shared)["stage"]["log"] == stage["log"] == [1, 2, 3, 4]


def test_chained_append_keeps_that_of_another_thread(shared, stage, between):
    between("store", lambda: stage["log"].append(3))
    shared["job"]["stage"]["log"].append(4)
    assert written(shared)["stage"]["log"] == stage["log"] == [1, 2, 3, 4]


@pytest.mark.parametrize("rival", ["x['stage']['log'].pop(0)", "del x['stage']"])
def test_chained_change_of_outdated_part_raises(shared, other, rival):
    job = shared["job"]
    with other:
        in_module(rival, x=Dict(name="jobs")["job"])
    before = written(shared)
    with pytest.raises(RuntimeError, match="the change was not made"):
        job["stage"]["log"][0] = 9
    assert written(shared) == before


@pytest.mark.filterwarnings("error")
def test_object_edited_after_chained_append_is_written_by_next_call(shared):
    job = shared["job"]
    step = SimpleNamespace(is_done=False)
    job["stage"]["log"].append(step)
    assert written(shared)["stage"]["log"] == [1, 2, step]
    job["stage"]["log"].append(3)
    step.is_done = True
    len(shared)
    assert written(shared)["stage"]["log"] == [1, 2, step, 3]


def test_object_unchanged_after_chained_append_is_not_written_again(shared, between):
    shared["job"]["stage"]["log"].append(SimpleNamespace())
    writes = []
    between("store", lambda: writes.append(1))
    len(shared)
    assert not writes


def test_object_edited_after_chained_appends_to_two_entries_is_written_to_both(shared):
    shared["all"] = {}
    job, summary = shared["job"], shared["all"]
    log = summary["log"] = []
    step = SimpleNamespace(is_done=False)
    job["stage"]["log"].append(step)
    summary["log"].append(step)
    step.is_done = True
    assert shared.copy()["all"]["log"] == written(shared)["stage"]["log"][2:] == log


@pytest.mark.parametrize(
    "statement",
    [
        "x['stage']['log'].extend(n for n in (3, 3) if n not in stage['log'])",
        "x['stage'].update((name, len(stage)) for name in 'ab')",
        "ranks = [1, 2]; x['stage']['log'].sort(key=lambda _: ranks.pop())",
    ],
)
def test_generator_or_sort_key_runs_once_on_the_inserted_object(shared, stage, statement):
    plain = copy.deepcopy(stage)
    in_function(statement, x=shared["job"], stage=stage)
    in_function(statement, x={"stage": plain}, stage=plain)
    assert written(shared) == {"stage": stage} == {"stage": plain}
