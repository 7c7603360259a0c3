# SPDX-License-Identifier: Apache-2.0
"""The subcommands that show a group's state.

- `status` lists the replicas, and `diagnosis` words their problems.
- `locks` lists the objects, and `sessions` lists the programs.
- `why` explains who holds one object and who waits for it, and `trace` records that over time.
- `contents` is `dthreading show`, and `previews` turns stored values into text for it.
- `top` and `page` show a live overview, in the terminal and in a browser.
- `config` shows the client's own settings.
"""
