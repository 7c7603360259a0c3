# SPDX-License-Identifier: Apache-2.0
"""A change of a dict, list or set that was read from a container is kept, or raises after another writer's."""

import contextlib
import copy
import dataclasses
import gc
import heapq
import io
import json
import pickle
import random
import weakref
import xmlrpc.client
from concurrent.futures import ThreadPoolExecutor

import pytest

from dthreading import Dict, List, Value
from dthreading._client.containers import encoding
from dthreading._client.containers.nested_values import registry
from dthreading._client.process import pending_writes
from dthreading._client.transport import runtime
from dthreading.wire.classes.data import DataCodec
from tests.internals import stored_value

CHANGES = [
    "x['log'].append(1)", "x['log'].extend(n for n in (5, 4))", "x['log'] += [1]", "x['log'] *= 2", "x['log'].sort()",
    "x['log'].reverse()", "x['log'].insert(1, 7)", "x['log'].remove(2)", "x['log'].pop()", "x['log'].clear()",
    "del x['log'][0]", "x['log'][:1] = [8, 9]", "x['tags'].add('b')", "x['tags'] -= {'a'}", "x['tags'] ^= {'c'}",
    "x['tags'].intersection_update('b')", "x['tags'].pop()", "x.update(n=1, self=2)", "x |= {'n': 1}", "del x['log']",
    "x.setdefault('new', []).append(1)", "x.setdefault('log').append(1)", "x.popitem()", "x.clear()",
    "x['pair'][1].append(1)", "x['rows'][0]['n'] = 5", "x['new'] = {'a': []}; x['new']['a'].append(1)",
    "for row in x['rows']: row['n'] += 1", "for key in x: x[key] = 0",
    "rows = x['rows']; last = rows[1]; del rows[0]; last['n'] = 9",
    "rows = x['rows']; first = rows[0]; rows.sort(key=lambda row: -row['n']); first['n'] = 9",
    "rows = x['rows']; rows[0], rows[1] = rows[1], rows[0]; rows[0]['n'] = 9",
    "log = x['log']; x['log'] += [3]; x['n'] = 1; log.append(4)",
    "log = x['new'] = []; assert x['new'] is log; log.append(1)", "new = []; x.setdefault('new', new); new.append(1)",
    "row = {}; x['rows'].append(row); row['n'] = 1; x['rows'][-1]['m'] = 2; assert row == {'n': 1, 'm': 2}",
    "x['new'] = pair = (0, []); x['new']; pair[1].append(1)", "x['rows'].append(pair := ([],)); pair[0].append(1)",
    "old = x['log']; x['log'] = [0]; old.append(1)", "row = x['rows'][0]; x['rows'].remove(row); row['n'] = 9",
    "log = x.pop('log'); assert type(log) is list", "log = x['log']; assert x.pop('log') is log; log.append(1)",
    "x['rows'] = [row for row in x['rows'] if row['n']]; x['rows'][0]['n'] = 9",
    "rows = x['rows']; first = rows[0]; del x['rows']; x['new'] = rows; first['n'] = 9; rows[1]['n'] = 8",
    "rows = x['rows']; first = rows[0]; del x['rows']; x['new'] = rows; assert rows[0] is first; rows.remove(first)",
    "x['new'] = [x['log']]; x['log'].append(1); x['new'][0].append(2)",
]  # fmt: skip


def job():
    return {"log": [2, 1], "tags": {"a"}, "pair": (0, []), "rows": [{"n": 0}, {"n": 1}]}


@pytest.mark.parametrize("statement", CHANGES)
def test_change_is_kept_and_shown(statement):
    shared, plain = Dict(job=job()), job()
    read = shared["job"]
    exec(statement, {"x": read})
    exec(statement, {"x": plain})
    assert shared.copy()["job"] == read == plain


@pytest.mark.parametrize(
    "read",
    [
        lambda d: d.get("a"), lambda d: d.setdefault("a"), lambda d: next(iter(d.values())),
        lambda d: dict(d.items())["a"], lambda d: d.wait_for("a"), lambda d: d.change("a", list),
    ],
)  # fmt: skip
def test_every_read_of_dict_writes_through(read):
    shared = Dict(a=[])
    read(shared).append(1)
    assert shared["a"] == [1]


def test_elements_of_list_and_value_write_through():
    shared, value = List([{"n": 0}, {"n": 1}]), Value([])
    last = shared[-1]
    shared.insert(0, {"n": 2})
    last["last"] = True
    for row in shared:
        row["n"] += 10
    value.value.append(1)
    assert (shared, value.value) == ([{"n": 12}, {"n": 10}, {"n": 11, "last": True}], [1])


def test_concurrent_appends_lose_nothing():
    shared = Dict(job=job())
    held = shared["job"]["log"]
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda n: (held if n % 2 else shared["job"]["log"]).append(n), range(3, 60)))
    assert sorted(shared["job"]["log"]) == list(range(1, 60))


@pytest.mark.parametrize(
    ("part", "rival", "statement", "why"),
    [
        ("['rows'][0]", "d['job']['rows'].pop(0)", "x['n'] = 9", "element of a list"),
        ("['pair'][1]", "d['job']['pair'] = (1, [])", "x.append(9)", "element of a list"),
        ("['log']", "d['job']['log'].pop(0)", "x[0] = 9", "the list has changed"),
        ("['log']", "d['job']['log'] = [7]", "x.clear()", "the list has changed"),
        ("['log']", "del d['job']['log']", "x.append(9)", "removed or replaced"),
        ("['log']", "d['job']['log'] = {}", "x.append(9)", "replaced"),
        ("['log']", "d['job'] = d['job'].copy()", "x.append(9)", "assigned"),
        ("", "del d['job']", "x['n'] = 9", "removed"),
    ],
)
def test_change_of_part_that_another_writer_has_outdated_raises_and_writes_nothing(other, part, rival, statement, why):
    shared = Dict(job=job(), name="d")
    names = {"d": shared}
    exec(f"x = d['job']{part}", names)
    with other:
        exec(rival, {"d": Dict(name="d")})
    before = shared.copy()
    for _ in range(2):
        with pytest.raises(RuntimeError, match=why):
            exec(statement, names)
    assert shared.copy() == before


def test_threads_of_one_process_do_not_conflict():
    shared = Dict(rows=[{"n": 0} for _ in range(4)])

    def count(index):
        for _ in range(15):
            shared["rows"][index]["n"] += 1

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(count, range(4)))
    assert shared["rows"] == [{"n": 15}] * 4


def test_change_by_another_thread_during_a_read_is_no_conflict(between):
    shared = Dict(rows=[{"n": 0}, {"n": 0}])
    between("entry", lambda: shared["rows"][0].update(n=1))
    shared["rows"][1]["n"] = 2
    assert shared["rows"] == [{"n": 1}, {"n": 2}]


def test_first_reads_by_two_threads_give_the_same_value(monkeypatch):
    shared, others = Dict(rows=[]), []
    decode = Dict._dthreading_proxy.decode

    def interleaved(self, body):
        monkeypatch.setattr(Dict._dthreading_proxy, "decode", decode)
        others.append(shared["rows"])
        return decode(self, body)

    monkeypatch.setattr(Dict._dthreading_proxy, "decode", interleaved)
    assert shared["rows"] is others[0]


def test_loop_gives_held_value_with_the_changes_made_during_it():
    shared = Dict(a=[], b=[])
    last = shared["b"]
    for value in shared.values():
        last.append(1)
        value.insert(1, 2)
    assert shared == {"a": [2], "b": [1, 2, 1]}


def test_held_value_follows_a_move_by_another_proxy():
    first = List([{}, {}], name="l")[0]
    List(name="l").reverse()
    first["n"] = 1
    assert List(name="l") == [{}, {"n": 1}]


def test_changes_of_different_parts_by_two_writers_are_both_kept(other):
    shared = Dict(job=job(), name="d")
    read = shared["job"]
    with other:
        Dict(name="d")["job"]["log"].append(3)
    read["rows"][0]["n"] = 9
    assert read["log"] == [2, 1]
    read["log"].append(4)
    assert (shared["job"]["log"], read["log"], shared["job"]["rows"][0]) == ([2, 1, 3, 4], [2, 1, 3, 4], {"n": 9})


def test_earlier_read_keeps_its_content_after_another_writer(other):
    shared = Dict(log=[1], name="d")
    before = shared["log"]
    with other:
        Dict(name="d")["log"].append(2)
    assert (shared["log"], before) == ([1, 2], [1])


@pytest.mark.parametrize(
    "statement",
    [
        "x.setdefault('new', []).append(1)", "x['new'] = []; x['new'].append(1)",
        "new = []; x['new'] = new; del new; x['new'].append(1)", "x['new'] = [[1]]; x['new'][0] = 1",
        "x['log'].append(([],)); x['log'][-1][0].append(1); x['new'] = [*written()['log'][-1][0]]",
        "log = x['log']; del x['log']; log.clear(); x['new'] = log; log.append(1)",
    ],
)  # fmt: skip
def test_inserted_object_that_the_program_has_dropped_writes_through_at_once(statement):
    shared = Dict(job=job())
    exec(statement, {"x": shared["job"], "written": lambda: stored_value(shared, "job")})
    assert stored_value(shared, "job")["new"] == [1]


def test_inserted_object_is_written_by_next_call_and_forgotten_when_dropped(calls):
    shared = Dict(job={})
    log = shared["job"]["log"] = []
    log.append(1)
    len(List(name="any"))
    assert stored_value(shared, "job") == {"log": [1]}
    log.append(2)
    del log
    calls.clear()
    len(shared), len(shared)
    assert (calls, pending_writes.held) == (["entry", "store", "size", "size"], {})
    assert shared["job"] == {"log": [1, 2]}


def test_copy_has_changes_of_more_inserted_objects_than_one_call_compares(monkeypatch):
    monkeypatch.setattr(pending_writes, "OBJECTS_MAX", 2)
    shared, logs = Dict({n: {} for n in range(5)}), [[] for _ in range(5)]
    for number, log in enumerate(logs):
        shared[number]["log"] = log
    for log in logs:
        log.append(1)
    assert shared.copy() == {n: {"log": [1]} for n in range(5)}


def test_inserted_object_survives_another_writer_or_warns(other):
    shared = Dict(job={}, name="d")
    log = shared["job"]["log"] = []
    with other:
        rival = Dict(name="d")["job"]
        rival["n"] = 1
    log.append(1)
    assert shared["job"] == {"log": [1], "n": 1}
    rival["log"].append(2)
    log.append(3)
    with pytest.warns(RuntimeWarning, match="another writer has changed it"):
        assert shared["job"]["log"] == [1, 2]
    assert log == [1, 3]


def test_interrupted_write_of_inserted_object_is_not_taken_for_another_writers(between):
    shared = Dict(logs=[])
    shared["logs"].append(log := [])
    log.append(1)

    def interrupt():
        raise KeyboardInterrupt

    between("store", interrupt)
    with pytest.raises(KeyboardInterrupt):
        len(shared)
    log.append(2)
    assert shared["logs"] == [[1, 2]]


def test_inserted_object_that_cannot_be_written_warns_once():
    shared = Dict(job={})
    log = shared["job"]["log"] = []
    log.append(lambda: None)
    with pytest.warns(RuntimeWarning, match="was not written"):
        len(shared)
    assert shared["job"] == {"log": []}


def test_assigning_back_stores_a_copy_of_inserted_objects():
    shared, batch = Dict(batches=[]), []
    for number in range(3):
        batch.append(number)
        batches = shared["batches"]
        batches.append(batch)
        shared["batches"] = batches
        batch.clear()
    assert shared["batches"] == [[0], [1], [2]]


def test_inserted_object_is_written_when_reached_through_value_that_was_assigned_back():
    shared = Dict(job={})
    read = shared["job"]
    log = read["log"] = []
    log.append(1)
    shared["job"] = read
    read["log"].append(2)
    assert shared["job"] == {"log": [1, 2]}


def test_failed_change_changes_nothing():
    shared = Dict(job=job())
    read = shared["job"]
    with pytest.raises(TypeError):
        read["log"].append(lambda: None)
    assert read == shared.copy()["job"] == job()


def test_sort_sees_changes_of_other_objects():
    shared = Dict(scores=[bytearray(b"b"), bytearray(b"c")])
    scores = shared["scores"]
    scores[1][:] = b"a"
    scores.sort()
    assert shared.copy()["scores"] == [b"a", b"b"]


@pytest.mark.parametrize("make", [dict, lambda d: {**d}, Dict.copy, copy.deepcopy])
def test_copy_of_container_is_plain(make):
    assert xmlrpc.client.loads(xmlrpc.client.dumps((make(Dict(a={"b": [1]})),)))[0] == ({"a": {"b": [1]}},)


def test_value_is_plain_data_for_replicated_classes():
    data = DataCodec({})
    assert data.loads(data.dumps([Dict(job=job())["job"]])) == [job()]


@pytest.mark.parametrize("wrap", [lambda inner: {"next": inner}, lambda inner: (inner,)])
def test_deep_value_is_read_or_refused(wrap):
    shared, value = Dict(), []
    for depth in range(1, 1001):
        value = wrap(value)
        if depth in {300, 600, 1000}:
            with contextlib.suppress(TypeError):
                shared[depth] = value
    assert 300 in shared
    for depth, read in shared.items():
        for _ in range(depth):
            read = read[0 if type(read) is tuple else "next"]  # noqa: PLW2901
        assert read == []


def test_random_changes_never_reach_the_wrong_element(other):
    rng, shared = random.Random(1), Dict(rows=[{"id": n} for n in range(8)], name="d")
    lists, kept = [shared["rows"]], 0
    rows = [*lists[0]]
    for number in range(8, 300):
        try:
            if (way := rng.random()) < 0.5:
                row = rng.choice(rows[-12:])
                row["seen"] = row["id"]
                kept += 1
            elif way < 0.6:
                lists.append(shared["rows"])
                rows += lists[-1]
            else:
                with other:
                    chosen = rng.choice([*lists[-2:], Dict(name="d")["rows"]])
                chosen.insert(rng.choice((0, 2)), {"id": number}) if len(chosen) < 8 else chosen.pop(0)
        except RuntimeError:
            continue
        assert all(row.get("seen", row["id"]) == row["id"] for row in shared.copy()["rows"])
    assert kept > 20


@pytest.mark.parametrize("make", [lambda: Dict({0: []}), lambda: List([[]])])
def test_value_that_is_assigned_back_goes_on_writing_through(make):
    shared = make()
    log = shared[0]
    for number in range(2):
        log.append(number)
        shared[0] = log
    assert shared[0] == [0, 1]


@pytest.mark.parametrize(
    "make", [lambda x: x.copy(), copy.copy, copy.deepcopy, lambda x: pickle.loads(pickle.dumps(x))]
)
def test_copy_is_plain(make):
    shared = Dict(job=job())
    plain = make(shared["job"])
    plain["log"].append(3)
    assert [type(part) for part in (plain, plain["log"], plain["tags"])] == [dict, list, set]
    assert shared["job"] == job()


def test_value_works_with_json_and_dataclasses():
    read = Dict(a={"log": [1]})["a"]
    assert json.dumps(read) == '{"log": [1]}'
    converted = dataclasses.asdict(dataclasses.make_dataclass("Holder", ["job"])(read))
    converted["job"]["log"].append(2)
    assert converted["job"].copy() == {"log": [1, 2]}
    assert read == {"log": [1]}


def test_value_that_contains_itself_writes_through():
    loop = []
    loop.append(loop)
    shared = Dict(a=loop)
    shared["a"][0].append(1)
    assert shared["a"][0][0][1] == 1


def test_value_is_freed_without_garbage_collector():
    gc.disable()
    try:
        reference = weakref.ref(Dict(job=job())["job"])
        assert reference() is None
    finally:
        gc.enable()


def test_value_that_was_stored_again_is_freed_without_garbage_collector():
    shared = Dict(job=job())
    read = shared["job"]
    rows = read["rows"]
    del read["rows"]
    read["moved"] = rows
    references = [weakref.ref(rows[0]), weakref.ref(read._node_source)]
    gc.disable()
    try:
        del read, rows
        assert [reference() for reference in references] == [None, None]
    finally:
        gc.enable()


def test_value_with_one_list_in_two_places_is_read_as_itself_after_its_assignment():
    shared = Dict(job=job())
    read = shared["job"]
    read["alias"] = read["log"]
    shared["job"] = read
    assert shared["job"] is read
    read["alias"].append(7)
    assert stored_value(shared, "job")["log"] == [2, 1, 7]


def test_change_by_heapq_warns_unless_stored(recwarn):
    shared = Dict(heap=[2])
    heap = shared["heap"]
    heapq.heappush(heap, 1)
    shared["heap"] = heap
    del heap
    assert not recwarn
    with pytest.warns(RuntimeWarning, match="without its methods"):
        heapq.heappush(shared["heap"], 0)


def test_change_by_heapq_warns_at_exit_if_the_list_is_still_held():
    heap = Dict(heap=[2])["heap"]
    heapq.heappush(heap, 1)
    (hook,) = (hook for hook in runtime.exit_hooks if hook.__module__ == registry.__name__)
    with pytest.warns(RuntimeWarning, match="without its methods"):
        hook()


def test_private_container_in_another_outlives_its_proxy(monkeypatch):
    monkeypatch.setattr("dthreading._client.handles.lifetimes.LINGER_S", 0)
    monkeypatch.setattr(encoding, "_stored_proxies", {})
    shared = Dict()
    shared["a"] = {"inner": List([1])}
    shared["a"]["inner"].append(2)
    assert shared["a"]["inner"] == [1, 2]


@pytest.mark.parametrize("take", ["d.pop('job')", "d.popitem()[1]", "d.pop('job')['log']", "held.pop('log')"])
@pytest.mark.parametrize("store", ["archive[0] = popped", "archive.update({0: popped})", "archive.set(0, popped)"])
def test_popped_value_is_copied_into_another_container(take, store):
    shared, archive = Dict(job=job()), Dict(other=[])
    names = {"d": shared, "archive": archive, "held": shared["job"], "kept": (shared["job"]["log"], archive["other"])}
    exec(f"popped = {take}; {store}; before = popped.copy(); popped.clear()", names)
    assert archive.copy()[0] == names["before"]


def test_held_value_that_moves_within_its_container_writes_through():
    shared = Dict(old=[], name="d")
    log = shared["old"]
    Dict(name="d")["new"] = shared.pop("old")
    log.append(1)
    assert shared.copy() == {"new": [1]}


def test_value_inserted_from_another_entry_is_a_copy_once_it_is_dropped():
    shared = Dict(template={"log": []}, job={})
    read = shared["job"]
    read["log"] = shared["template"]["log"]
    read["log"].append(1)
    assert shared.copy() == {"template": {"log": []}, "job": {"log": [1]}}


@pytest.mark.parametrize(
    ("part", "function", "statement"),
    [
        ("", lambda old: {**old, "n": 1}, "x['done'] = True"),
        ("", lambda old: {**old, "n": 1}, "x.setdefault('done')"),
        ("['log']", lambda old: {**old, "log": [*old["log"], 3]}, "x.append(4)"),
        ("['tags']", lambda old: old.update(tags=old["tags"] | {"b"}) or old, "x.add('c')"),
        ("['log']", copy.deepcopy, "x.append(4)"),
    ],
)
def test_change_of_value_that_was_rebuilt_stays_local_and_warns_once(part, function, statement):
    shared = Dict(job=job())
    held, plain = eval(f"d['job']{part}", {"d": shared}), eval(f"job(){part}")
    shared.change("job", function)
    with pytest.warns(RuntimeWarning, match=r"change\(\) has replaced") as warned:
        exec(f"{statement}; {statement}", {"x": held})
    exec(f"{statement}; {statement}", {"x": plain})
    assert (len(warned), held, shared.copy()["job"]) == (1, plain, function(job()))


@pytest.mark.parametrize("new", [[], [2], [1, 2], {2: 0, 1: 0}])
def test_change_of_value_that_was_drained_or_replaced_does_not_warn(recwarn, new):
    shared = Dict(log=[2, 1])
    log = shared["log"]
    shared.change("log", lambda _: new)
    log.append(3)
    assert (list(recwarn), shared["log"]) == ([], new)


def test_clear_while_another_thread_reads_a_value(background, during_weak_loop):
    shared = Dict(old=[])
    held = [shared["old"]]
    during_weak_loop(lambda: held.append(background(shared.setdefault, "new", []).result()))
    shared.clear()
    held[0].append(1)
    assert "old" not in shared


def test_file_is_stored_as_its_lines_and_may_be_closed():
    shared = Dict(log=[])
    log = shared["log"]
    with io.StringIO("a\nb") as file:
        log.append(file)
    log.append("c")
    assert shared.copy()["log"] == [["a\n", "b"], "c"]


def test_popped_value_that_was_put_back_is_like_any_other_read_value():
    shared, archive = Dict(job=job()), Dict()
    held = shared["job"]
    log = held["log"]
    held["log"] = held.pop("log")
    del held["log"]
    archive["log"] = log
    log.append(3)
    assert archive.copy() == {"log": [2, 1, 3]}
