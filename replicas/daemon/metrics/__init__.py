# SPDX-License-Identifier: Apache-2.0
"""Metrics and health probes for a monitoring system, over HTTP."""
