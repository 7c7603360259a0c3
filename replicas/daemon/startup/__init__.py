# SPDX-License-Identifier: Apache-2.0
"""How a starting replica finds its group: it forms one, asks to join one, or reads it from its directory.

`start_mode.py` decides which of these applies, and loads the credentials. `joining.py` does the I/O of forming or
joining.
"""
