# SPDX-License-Identifier: Apache-2.0
"""Pickled items: sentinels, members of enums, and classes of the sender's own program."""

import enum
import pickle
import sys
import threading
import types

import pytest

from dthreading.errors import ProtocolError
from dthreading.wire.pickles import dump, load
from dthreading.wire.values import PICKLED, decode_item, encode_item


class Missing(enum.Enum):
    """Sentinels as members of an enum, a common idiom."""

    TOKEN = object()
    OTHER = threading.Thread()


@pytest.mark.parametrize("item", [*Missing, [Missing.TOKEN, {"stop": Missing.TOKEN}]])
def test_enum_member_round_trips_with_any_value(item):
    """Pickle sends a member's value, and the copy of an `object()` is equal to no member's."""
    assert decode_item(encode_item(item)) == item


def test_legacy_sentinel_does_not_import_script(tmp_path, monkeypatch):
    """Only a loaded or installed module is used. Any other may be the sender's program, which importing would run."""
    call = b"\x80\x05cdthreading.wire.values\n_global_named\n(V%s\nV%s\ntR."
    (tmp_path / "somebodys_script.py").write_text("STOP = object()")
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises(TypeError, match=r"knows as somebodys_script\.STOP"):
        decode_item(PICKLED + call % (b"somebodys_script", b"STOP"))
    assert "somebodys_script" not in sys.modules
    monkeypatch.delitem(sys.modules, "sched", raising=False)
    assert decode_item(PICKLED + call % (b"sched", b"_sentinel")) is sys.modules["sched"]._sentinel
    import somebodys_script

    assert decode_item(PICKLED + call % (b"somebodys_script", b"STOP")) is somebodys_script.STOP
    monkeypatch.delitem(sys.modules, "somebodys_script")


def test_pickle_protocol_is_5():
    """A queue is shared by programs on different versions."""
    assert encode_item({1})[1:3] == b"\x80\x05"


@pytest.fixture
def shop(monkeypatch):
    """A loaded module with a sentinel."""
    module = types.ModuleType("pickled_shop")
    module.STOP = object()
    monkeypatch.setitem(sys.modules, module.__name__, module)
    return module


def test_sentinel_arrives_as_receivers_own_global(shop):
    body = dump([shop.STOP])
    shop.STOP = object()
    assert load(body)[0] is shop.STOP


def test_sentinel_whose_name_means_something_else_raises(shop):
    body = dump(shop.STOP)
    shop.STOP = "stop"
    with pytest.raises(TypeError, match=r"pickled_shop\.STOP, which here is 'stop'"):
        load(body)


def test_object_without_name_is_refused():
    with pytest.raises(TypeError, match="Make it a global of a module"):
        dump([object()])


def test_unpicklable_item_raises_type_error_with_cause():
    with pytest.raises(TypeError, match="a list cannot be put") as raised:
        dump([threading.Lock()])
    assert "lock" in str(raised.value.__cause__)


def test_trailer_is_ignored_by_plain_pickle_and_checked_by_load():
    body = dump("__main__")
    assert not body.endswith(pickle.STOP)
    assert pickle.loads(body) == load(body) == "__main__"
    with pytest.raises(ProtocolError, match="damaged bytes"):
        load(body[:-6] + body[-5:])
