# SPDX-License-Identifier: Apache-2.0
"""What all proxies have in common: their base class, their lifetimes, and the record of what each thread holds."""
