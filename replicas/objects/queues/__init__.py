# SPDX-License-Identifier: Apache-2.0
"""The queues on the replicas: their items, deliveries, delays and failures."""
