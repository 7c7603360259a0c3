# SPDX-License-Identifier: Apache-2.0
"""Deriving quotas from the server's options."""

from dataclasses import fields

from replicas.replica.clients.quota_limits import CALLS_PER_SECOND_MAX, QUEUED_MB_MAX, Quota, QuotaLimits


def test_session_gets_half_of_namespace_quota() -> None:
    assert QuotaLimits.of(calls_per_second=100, queued_mb=1) == QuotaLimits(
        calls_per_second_and_session_max=100,
        calls_per_second_and_namespace_max=200,
        queued_bytes_per_session_max=512 * 1024,
        queued_bytes_per_namespace_max=1024 * 1024,
    )


def test_default_options_give_default_quotas() -> None:
    assert QuotaLimits.of(CALLS_PER_SECOND_MAX, QUEUED_MB_MAX) == QuotaLimits()


def test_each_limit_has_a_quota_of_its_name() -> None:
    """Errors and metrics name a limit as the manual does."""
    assert [quota.value for quota in Quota] == [field.name for field in fields(QuotaLimits)]
    assert all(quota.is_per_session == ("session" in quota.value) for quota in Quota)
