# SPDX-License-Identifier: Apache-2.0
"""The former place of `Waiter`, for the two modules that still import it from here."""

from replicas.objects.base import Waiter

__all__ = ["Waiter"]
