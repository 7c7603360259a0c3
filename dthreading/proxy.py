# SPDX-License-Identifier: Apache-2.0
"""Gives pickles a permanent name for the function that revives a shared object: `dthreading.proxy._revive`.

The pickle of a lock, a queue or a container may be stored, and loaded by any later release. So this module must stay,
wherever the function itself moves.
"""

import importlib

importlib.import_module("dthreading._client.loader")  # a process may unpickle a lock before it creates one
_revive = importlib.import_module("dthreading._client.handles.proxy_handle")._revive  # noqa: SLF001
