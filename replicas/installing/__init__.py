# SPDX-License-Identifier: Apache-2.0
"""From an installed package to a service of systemd's, and back: `dthreading-server install` and `uninstall`."""
