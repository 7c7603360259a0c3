# SPDX-License-Identifier: Apache-2.0
"""Logs the unused permits that a thread or a task could not give back.

This is not in `permit_calls`, which a running program of 0.13.0 has loaded before it imports our asyncio package.
"""

from dthreading._client.process.logger import logger
from dthreading._client.session.calls import Request
from dthreading.errors import LockLost

__all__ = ["log_failed_return"]


def log_failed_return(release: Request, error: Exception) -> None:
    """Logs the error of a call from `PermitCall.to_return`, since permits that are signals may be lost with it."""
    has_them_back = isinstance(error, LockLost | ValueError)
    if not has_them_back:
        logger.warning("%s: permits that were not used could not be given back: %s", release.target, error)
