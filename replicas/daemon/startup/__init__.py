# SPDX-License-Identifier: Apache-2.0
"""How a starting replica finds its group: it forms one, asks to join one, or reads it from its directory."""
