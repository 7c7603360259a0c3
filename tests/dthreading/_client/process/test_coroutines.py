# SPDX-License-Identifier: Apache-2.0
"""What our coroutines know about trio, anyio and `inspect`."""

import asyncio
import sys
from types import SimpleNamespace

import anyio
import pytest

from dthreading._client.process.coroutines import is_from_anyio, require_loop


def test_require_loop_returns_running_loop():
    async def main():
        assert require_loop() is asyncio.get_running_loop()

    asyncio.run(main())


def test_require_loop_outside_any_task_raises_asyncios_error():
    with pytest.raises(RuntimeError, match="no running event loop"):
        require_loop()


def test_require_loop_in_trio_task_says_what_to_do(monkeypatch):
    monkeypatch.setitem(sys.modules, "trio", SimpleNamespace(lowlevel=SimpleNamespace(current_task=object)))
    with pytest.raises(RuntimeError, match="this task runs on trio"):
        require_loop()


def test_is_from_anyio_recognizes_cancel_scope():
    async def main():
        with anyio.CancelScope() as scope:
            scope.cancel()
            try:
                await asyncio.Future()
            except asyncio.CancelledError as error:
                recognized = is_from_anyio(error)
                raise
        return recognized

    assert asyncio.run(main())


@pytest.mark.parametrize("arguments", [(), ("enough",), (None,)])
def test_is_from_anyio_rejects_other_cancellations(arguments):
    assert not is_from_anyio(asyncio.CancelledError(*arguments))
