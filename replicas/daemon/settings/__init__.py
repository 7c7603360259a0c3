# SPDX-License-Identifier: Apache-2.0
"""The server's options, and the addresses that follow from them."""
