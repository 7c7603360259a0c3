# SPDX-License-Identifier: Apache-2.0
"""`dthreading-server install` and `uninstall`: a replica as a systemd service."""
