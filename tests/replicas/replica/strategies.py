# SPDX-License-Identifier: Apache-2.0
"""Hypothesis settings and strategies for the tests that compare with a model."""

from hypothesis import settings
from hypothesis import strategies as st

quickly = settings(derandomize=True, database=None, max_examples=150, deadline=None)


SMALL = st.integers(0, 3)
