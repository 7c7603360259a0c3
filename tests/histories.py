# SPDX-License-Identifier: Apache-2.0
"""Hypothesis strategies for sequences of steps that are long as often as short.

Hypothesis's own `lists(step, max_size=60)` average about six elements whatever the maximum, so five steps of one
kind and one of another never occur together. Failing examples still shrink, since the length is drawn first.
"""

from hypothesis import strategies as st

__all__ = ["histories"]


def histories[T](step: st.SearchStrategy[T], longest: int) -> st.SearchStrategy[list[T]]:
    """Generate lists of steps whose length is uniformly distributed from 0 to `longest`."""
    return st.integers(0, longest).flatmap(lambda length: st.lists(step, min_size=length, max_size=length))
