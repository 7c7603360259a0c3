# SPDX-License-Identifier: Apache-2.0
"""`dthreading-server install` and `uninstall`: a replica as a systemd service.

- `command.py` checks the options and the host, and runs the steps.
- `systemd_service.py` has the text of the unit, and lists the steps.
- `remote/` is `dthreading up`, which sets up a whole group over ssh.
"""
