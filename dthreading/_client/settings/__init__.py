# SPDX-License-Identifier: Apache-2.0
"""The client's settings, and the project and test run that a process belongs to.

- `config` has `configure`, and combines its arguments with the environment and the files.
- `client_file` finds and reads `client.toml`, and `environment_check` warns of misspelt variables.
- `child_processes` passes the settings on to the children of `multiprocessing`.
- `projects` derives the default namespace from the folder of the program.
- `runner_detection` finds out whether the process belongs to a test run, which has namespaces of its own.
  `runner_script` reads a script's source for it.
"""
