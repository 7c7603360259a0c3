# SPDX-License-Identifier: Apache-2.0
"""The client's internals. Imports go downwards, from `local` and `primitives` to `session` and `settings`."""
