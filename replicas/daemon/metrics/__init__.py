# SPDX-License-Identifier: Apache-2.0
"""Metrics and health probes for a monitoring system, over HTTP. Only timing.py runs on the path of a command."""
