# SPDX-License-Identifier: Apache-2.0
"""How a replica forms or joins its group, and which peers it lets in."""
