# SPDX-License-Identifier: Apache-2.0
"""The blocking proxy is the basic one: any call may wait."""

from concoord.clientproxy import ClientProxy

__all__ = ["ClientProxy"]
