# SPDX-License-Identifier: Apache-2.0
"""The `dthreading` command, one file for each subcommand.

- `cli` parses the arguments, runs a subcommand, and turns its errors into exit codes. Start reading there.
- `common` has the exit codes and the exceptions that all subcommands use.
- `queries` asks the replicas and finds objects by name, and `output` prints the results.
- `show` has the subcommands that inspect a group, and `manage` has those that change it.
- `lock` runs a command under a lock, with the help of `supervisor` or `windows_supervisor`.
- `worker`, `use` and `docs` are the remaining subcommands.

To add a subcommand, write a module with an `add_parser` function, and list it in `cli._SECTIONS`.
"""
