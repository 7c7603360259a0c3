# SPDX-License-Identifier: Apache-2.0
"""The names that stored pickles hold stay importable, although their definitions have moved."""

import pickle
import subprocess
import sys

import pytest

from dthreading._client.handles.proxy_handle import _revive
from dthreading._client.queues.inspection import FailedItem
from dthreading.asyncio import async_proxies
from dthreading.wire import pickles, raised

WRITTEN = {
    "dthreading.proxy _revive": _revive,
    "dthreading.asyncio.async_proxies _revive": async_proxies._revive,
    "dthreading._client.primitives.queue_mending FailedItem": FailedItem,
    "dthreading.wire.values _global_named": pickles.global_named,
    "dthreading.wire.raised give": raised.give,
}
"""What this release pickles under each name."""

ONLY_READ = ["dthreading._client.containers.added_methods _LeftToSubclass"]


def pickle_of(name: str) -> bytes:
    return "c{}\n{}\n.".format(*name.split()).encode()


@pytest.mark.parametrize("name", [*WRITTEN, *ONLY_READ])
def test_name_is_found_by_a_process_that_has_imported_nothing(name: str) -> None:
    program = f"import pickle; pickle.loads({pickle_of(name)!r})"
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)


@pytest.mark.parametrize("name", WRITTEN)
def test_object_is_pickled_under_its_stored_name(name: str) -> None:
    assert pickle.dumps(WRITTEN[name], protocol=0).startswith(pickle_of(name).removesuffix(b"."))
    assert pickle.loads(pickle_of(name)) is WRITTEN[name]
