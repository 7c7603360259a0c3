# SPDX-License-Identifier: Apache-2.0
"""Audits: comparing the replicas' states, and stopping a replica whose state differs."""
