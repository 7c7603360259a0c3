# SPDX-License-Identifier: Apache-2.0
"""The server's options, and the addresses that follow from them.

- `options.py` has `parse`, which turns the command line and the TOML file into an `Options`. Begin there.
- `option_table.py` defines each option, its type and its help.
- `option_values.py` refuses options that do not go together.
- `placement.py` works out the replica's addresses, and `address.py` parses one address.
"""
