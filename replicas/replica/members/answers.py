# SPDX-License-Identifier: Apache-2.0
"""The answers to a request that is repeated until it is done or refused. `say` is one sentence for the operator."""

from dthreading.wire.admin.requests import RequestAnswer

__all__ = ["done", "refuse", "wait"]


def done(say: str) -> RequestAnswer:
    """The answer to a request that is fulfilled."""
    return {"done": True, "say": say}


def wait(say: str) -> RequestAnswer:
    """The answer to a request that is in progress, and is to be repeated."""
    return {"done": False, "say": say}


def refuse(say: str) -> RequestAnswer:
    """The answer to a request that will not be carried out, and has changed nothing."""
    return {"done": False, "refused": True, "say": say}
