# SPDX-License-Identifier: Apache-2.0
"""Modules that stay here only because stored pickles contain their names."""
