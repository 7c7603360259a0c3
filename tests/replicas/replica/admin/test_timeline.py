# SPDX-License-Identifier: Apache-2.0
"""Ages from samples of the counters."""

import pytest

from replicas.replica.admin.ages import SAMPLE_MS, SAMPLES_MAX, Timeline

DAY_MS = 86_400_000


def test_age_of_last_grant_before_an_idle_day_survives_downsampling() -> None:
    timeline = Timeline()
    for count in range(11):
        timeline.add(count, count, count * SAMPLE_MS)
    for count in range(10, SAMPLES_MAX + 10):
        now_ms = DAY_MS + count * SAMPLE_MS
        timeline.add(count, count, now_ms)
    assert timeline.of_grant(10, now_ms).shown() == {"for_s": pytest.approx(now_ms / 1000, rel=0.01)}
