# SPDX-License-Identifier: Apache-2.0
"""What clients and replicas both know about changing a limit."""

from typing import Final

__all__ = ["RESIZE_SINCE"]

RESIZE_SINCE: Final = 4
"""The machine version from which limits can change, and a call on a refused handle tries to attach again."""
