# SPDX-License-Identifier: Apache-2.0
"""Reports on the state, which they only read: listings, counts, traces and the wait-for graph."""
