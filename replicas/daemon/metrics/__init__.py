# SPDX-License-Identifier: Apache-2.0
"""Metrics and health probes for a monitoring system, over HTTP.

- `endpoints.py` answers the HTTP requests.
- `readings.py` lists all metrics, and reads their values.
- `exposition.py` formats the values for Prometheus.
"""
