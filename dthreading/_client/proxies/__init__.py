# SPDX-License-Identifier: Apache-2.0
"""A module that stays here only because stored pickles contain its name.

`lifetimes` passes on the function `delete`.
"""
