# SPDX-License-Identifier: Apache-2.0
"""`Transaction`: changes of several objects that happen together, for threads and coroutines.

| file | contents |
|---|---|
| `transaction.py` | the public class, which checks and encodes the arguments of each step |
| `commit.py` | the list of recorded steps, and the decisions on the calls that commit them |
| `awaiting.py` | the making of those calls under `async with`; only this file imports asyncio |
"""
