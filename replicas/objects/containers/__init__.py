# SPDX-License-Identifier: Apache-2.0
"""The containers on the replicas: their entries, expiry, turns and large changes."""
