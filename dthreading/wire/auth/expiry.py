# SPDX-License-Identifier: Apache-2.0
"""When clients and replicas begin to warn that a certificate or a grant will expire."""

from typing import Final

__all__ = ["ENDS_SOON_S"]

ENDS_SOON_S: Final = 14 * 86400
"""How long before it expires a certificate or a grant is warned about."""
