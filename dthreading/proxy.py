# SPDX-License-Identifier: Apache-2.0
"""The name under which a pickle of any release finds the function that revives a shared object."""

import importlib

importlib.import_module("dthreading._client.loader")  # a process may unpickle a lock before it creates one
_revive = importlib.import_module("dthreading._client.handles.proxy_handle")._revive  # noqa: SLF001
