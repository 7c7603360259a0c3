# SPDX-License-Identifier: Apache-2.0
"""Advises how to delete an object whose state an earlier run has left."""

from dthreading._client.discovery.advised_commands import advised
from dthreading._client.session.calls import Target
from dthreading._client.settings import config

__all__ = ["advised_deletion"]


def advised_deletion(target: Target) -> str:
    """How to delete the object. A `Group` may have other credentials than the shell, so it gets a call."""
    own = config.current()
    if target.group or (not own.by_project and target.namespace != own.namespace):
        return f"dthreading.delete(group.name({target.name!r}))"
    return advised("delete", target.name, namespace=target.namespace)
