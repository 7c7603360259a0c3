# SPDX-License-Identifier: Apache-2.0
"""The stack frames that are reported for threads and tasks."""

import asyncio
import sys
import threading

import pytest

from dthreading._client.process import stacks, threads
from dthreading._client.process.threads import thread_token
from dthreading.wire.admin.deadlocks import with_name
from dthreading.wire.limits import PLACES_SHOWN
from dthreading.wire.messages import StackRequest


def test_locate_reports_only_the_programs_frames(background):
    def locate():
        request = StackRequest(5, (thread_token(), threads.new_token()))
        return stacks.locate(request), sys._getframe().f_lineno

    (number, (own, unknown)), line = background(locate).result()
    assert (number, own[0], unknown) == (5, f"{__file__}:{line}", ())
    assert not any(threading.__file__ in place for place in own)


def test_places_are_limited():
    assert len(stacks.places([sys._getframe()] * 100)) == stacks.PLACES_MAX


@pytest.mark.parametrize("depth", [1, 2, 3, 7, 8, 50])
def test_programs_own_line_is_kept_however_deep_the_library_has_gone(depth):
    library = {"sys": sys}
    source = "def call(n, then): return call(n - 1, then) if n > 1 else then(sys._getframe())"
    exec(compile(source, "/venv/site-packages/http.py", "exec"), library)

    def places_from(frame):
        return stacks.places(stacks.frames_of(thread_token(), {threading.get_ident(): frame}))

    places, line = library["call"](depth, places_from), sys._getframe().f_lineno
    for shown, most in (places, stacks.PLACES_MAX), (with_name(places, ""), PLACES_SHOWN):
        assert shown[0] == "/venv/site-packages/http.py:1"
        assert f"{__file__}:{line}" in shown
        assert len(shown) <= most


def test_frames_in_follows_asynchronous_generators():
    async def rows():
        yield await asyncio.Future()

    async def consume():
        async for _ in rows():
            pass

    async def main():
        task = asyncio.create_task(consume())
        await asyncio.sleep(0)
        return [frame.f_code.co_name for frame in stacks.frames_in(task)]

    assert asyncio.run(main()) == ["rows", "consume"]
