# SPDX-License-Identifier: Apache-2.0
"""What clients and replicas both know: messages, framing, limits, and items as bytes."""
