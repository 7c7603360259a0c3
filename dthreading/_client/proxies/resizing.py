# SPDX-License-Identifier: Apache-2.0
"""What `resize` of semaphores and queues has in common, for threads and coroutines."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING

from dthreading._client.session.calls import CHANGE
from dthreading.errors import is_too_old
from dthreading.wire.kinds.resizing import RESIZE_SINCE

if TYPE_CHECKING:
    from collections.abc import Iterator

    from dthreading._client.proxies.proxy import Proxy

__all__ = ["explaining_old_group", "resize"]


@contextlib.contextmanager
def explaining_old_group() -> Iterator[None]:
    """Replaces the refusal of a group that lacks `resize` with an error that says what to do."""
    try:
        yield
    except TypeError as error:
        if is_too_old(error, RESIZE_SINCE):
            raise TypeError(
                f"resize() needs machine version {RESIZE_SINCE}: upgrade all replicas of the group"
            ) from None
        raise


def resize(proxy: Proxy, limit: int) -> None:
    """Changes the limit in the group."""
    with explaining_old_group():
        proxy._proxy_call("resize", (limit,), CHANGE)  # noqa: SLF001 - proxies know each other
