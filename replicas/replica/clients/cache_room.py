# SPDX-License-Identifier: Apache-2.0
"""Tells a cache when to evict: once it takes as much of a quota on bytes as is still free.

So it has at most half of the room that other objects leave, and a queue finds room however busy the cache is.
"""

from typing import NamedTuple

from dthreading.wire import refusal_texts
from dthreading.wire.handles import EVICTS, flags_of
from dthreading.wire.messages import Call
from replicas.objects.kinds.containers.container import Dict
from replicas.replica.clients.quota_limits import QuotaLimits
from replicas.replica.clients.quota_refusal import Quota, QuotaRefusal

__all__ = ["early_refusal", "explained"]


class _Share(NamedTuple):
    """A Dict's part of the bytes that count against a quota."""

    own: int
    used: int
    limit: int


def _shares(entries: Dict, session: int, limits: QuotaLimits) -> dict[Quota, _Share]:
    usage, written = entries.usage, entries.stored
    return {
        Quota.SESSION_BYTES: _Share(
            written.get(session, 0), usage.putters.get(session, 0), limits.queued_bytes_per_session_max
        ),
        Quota.NAMESPACE_BYTES: _Share(sum(written.values()), usage.bytes, limits.queued_bytes_per_namespace_max),
        Quota.TOTAL_BYTES: _Share(entries.footprint, usage.total.bytes, limits.total_bytes_max),
    }


def early_refusal(cache: Dict, call: Call, limits: QuotaLimits) -> QuotaRefusal | None:
    """The refusal for writes of a Dict that is called as a cache, if it should evict before a quota is reached."""
    if flags_of(call.handle) & EVICTS and cache.order.size:
        for quota, (own, used, limit) in _shares(cache, call.session, limits).items():
            if 0 < limit - used <= own:
                message = f"the cache {cache.name!r} takes half of what other objects leave of {quota.value} = {limit}"
                return QuotaRefusal(quota, message, is_routine=True)
    return None


def explained(refusal: QuotaRefusal, entries: Dict, session: int, limits: QuotaLimits) -> QuotaRefusal:
    """Adds to the refusal of a write if the Dict is not to blame, so that a cache does not evict in vain."""
    share = _shares(entries, session, limits).get(refusal.quota)
    if share is None or share.used - share.own < share.limit:
        return refusal
    return refusal._replace(message=f"{refusal.message}. {refusal_texts.FILLED_BY_OTHERS}")
