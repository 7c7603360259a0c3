# SPDX-License-Identifier: Apache-2.0
"""The operating system and the interpreter, as both clients and replicas use them.

- `platforms` says how Linux, macOS and Windows differ. `windows` and `poller` supply what Windows lacks.
- `os_calls` and `unpatched` save functions of the standard library from the patches of tests and libraries.
  `stdlib_compat` lets our classes pass for the standard ones.
- `processes` inspects processes, and `process_trees` signals and reaps them. `signal_masks` keeps signals from our
  threads. `nonces` and `session_processes` tie a session to its process.
- `files` and `descriptors` handle files. `config_files` and `hosts_files` parse files of settings. `embedded_folder`
  names the embedded group's files, and `start_directory` records where the program began.
- `advice` builds the commands in messages, `command_line` helps the parsers, and `output` prints without blocking.
- `modules` deals with Python modules and their imports.
"""

VERSION = "0.16.0"
"""`dthreading.__version__`, for the modules that may not import the top of the package."""
