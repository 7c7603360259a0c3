# SPDX-License-Identifier: Apache-2.0
"""The daemon's process: its event loop, log output, garbage collector and exit codes.

- `loop.py` has the event loop, and `clocks.py` reads the clocks and measures durations.
- `log_output.py` writes the log lines, and `exits.py` has the exit codes and the signals.
- `garbage_collector.py` keeps Python's collector from pausing the replica.
- `descriptors.py` divides the file descriptors, and `memory_files.py` makes temporary files.
- `process_watch.py` notices when a client's process on this machine ends.
- `distribution.py` checks the installation.
"""
