# SPDX-License-Identifier: Apache-2.0
"""What clients and replicas agree on about barriers."""

from typing import Final

__all__ = ["NO_ACTION"]

NO_ACTION: Final = "this session runs no action of this barrier"
"""The message with which `action_done` is refused if the action has ended already. Clients recognise it."""
