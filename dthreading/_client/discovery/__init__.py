# SPDX-License-Identifier: Apache-2.0
"""Finding a group: its addresses, DNS names and credentials, and starting the embedded one."""
