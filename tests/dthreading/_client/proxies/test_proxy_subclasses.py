# SPDX-License-Identifier: Apache-2.0
"""Subclasses can define their own private attributes, as subclasses of the standard library's classes can."""

from __future__ import annotations

import inspect
import re

import pytest

import dthreading
import dthreading.queue
from dthreading._client.proxies.proxy import Proxy
from dthreading.asyncio import async_proxies
from dthreading.asyncio.async_proxies import AsyncProxy
from dthreading.testing import local

pytestmark = pytest.mark.usefixtures("_quiet_names")

FOR_SUBCLASSES = {"_get", "_getvalue", "_init", "_put", "_qsize", "_value", "_local"}
"""The standard library's own, and a slot that only local objects read. No object of a subclass is local."""


@pytest.mark.parametrize("module", [dthreading, dthreading.queue, async_proxies])
def test_classes_use_no_single_word_private_names(module: object) -> None:
    """Those are the names that a subclass would choose."""
    public = [cls for _, cls in inspect.getmembers(module, inspect.isclass) if issubclass(cls, Proxy | AsyncProxy)]
    names = {name for cls in public for base in cls.__mro__ if "dthreading" in base.__module__ for name in vars(base)}
    assert any(name.startswith("_proxy_") for name in names)
    assert {name for name in names if re.fullmatch(r"_[a-z]+", name)} <= FOR_SUBCLASSES


def test_queue_subclass_can_define_private_attributes() -> None:
    class Jobs(dthreading.queue.Queue):
        _state, _priority = "open", 3

    with local.group():
        jobs = Jobs(name="jobs")
        jobs.put("one")
        assert (jobs.full(), jobs.get()) == (False, "one")
