# SPDX-License-Identifier: Apache-2.0
"""`Transaction`: changes of several objects that happen together, for threads and coroutines."""
