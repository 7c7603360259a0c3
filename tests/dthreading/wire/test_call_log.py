# SPDX-License-Identifier: Apache-2.0
"""The replay of a shared call log: which records count, and where a file ends."""

import pytest

from dthreading.wire.call_log import DONE, FILE_BYTES, GET, HEAD, MARK, PUT, RECORD_ITEM_BYTES_MAX, Replay, Start
from dthreading.wire.kinds.queue_items import joined

EMPTY = Start(1, 1, (), ((7, b"a", 1), (8, b"b", 1)), (0, 0), (), b"", b"", 0, 0, 0, False, False, False)


def record(kind, member, body=b""):
    head = HEAD.pack(kind, member, len(body), MARK)
    return head + body + head


def replay_of(file):
    return Replay(lambda count, offset: bytes(file[offset : offset + count]))


def outcomes(start, *records):
    """Append the records of member 0 one by one, and return their outcomes."""
    file = bytearray(start.encode())
    replay = replay_of(file)
    return [file.extend(each) or replay.catch_up(0) for each in records]


def test_get_does_not_pass_items_that_only_the_group_has():
    sizes, bodies = joined([b"first"])
    start = EMPTY._replace(sizes=sizes, bodies=bodies, size=2, unfinished=2)
    assert outcomes(start, record(PUT, 0, b"third"), record(GET, 0), record(GET, 0)) == [True, b"first", False]


def test_last_task_does_not_end_in_file_while_join_waits():
    start = EMPTY._replace(tasks=(2, 0), unfinished=2, has_joiners=True)
    assert outcomes(start, record(DONE, 0), record(DONE, 0)) == [True, False]


@pytest.mark.parametrize(
    "torn", [record(PUT, 1, b"item"), record(PUT, 1, bytes(40)), record(GET, 1)], ids=["put", "put of zeros", "get"]
)
@pytest.mark.parametrize("later", [record(PUT, 0, b"item"), record(GET, 0), bytes(16)], ids=["put", "get", "zeros"])
def test_record_that_is_torn_anywhere_ends_file(torn, later):
    for length in range(1, len(torn)):
        replay = replay_of(EMPTY.encode() + record(PUT, 1, b"whole") + torn[:length] + later * 8)
        assert replay.catch_up(0) is None
        assert (replay.items, replay.taken) == ([b"whole"], 0)


def test_records_count_up_to_end_of_file_however_it_is_read():
    each = record(PUT, 0, bytes(RECORD_ITEM_BYTES_MAX))
    fitting = (FILE_BYTES - len(EMPTY.encode())) // len(each)
    assert outcomes(EMPTY, *[each] * (fitting + 2)) == [True] * fitting + [None] * 2
    replay = replay_of((EMPTY.encode() + each * (fitting + 2))[:FILE_BYTES])
    replay.catch_up()
    assert (replay.size, replay.is_closed) == (fitting, True)


@pytest.mark.parametrize("file", [b"", bytes(100), EMPTY.encode()[:-3] + bytes(2), b"\0\0\0\1\1"])
def test_damaged_start_is_refused(file):
    with pytest.raises(ValueError):
        replay_of(file)


def test_put_does_not_count_in_full_queue():
    assert outcomes(EMPTY._replace(maxsize=1), record(PUT, 0, b"first"), record(PUT, 0, b"second")) == [True, False]


def test_put_does_not_take_room_of_waiting_putter():
    sizes, bodies = joined([b"first"])
    start = EMPTY._replace(sizes=sizes, bodies=bodies, size=1, maxsize=1, unfinished=1, has_putters=True)
    assert outcomes(start, record(GET, 0), record(PUT, 0, b"third")) == [b"first", False]
