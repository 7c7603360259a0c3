# SPDX-License-Identifier: Apache-2.0
"""The shared classes of `threading`: their arguments, their `with` statement, and kept locks."""
