# SPDX-License-Identifier: Apache-2.0
"""The name under which a running replica of version 0.2.0 starts its workers, even after its package was upgraded."""

from replicas.classes.worker_process import main

__all__ = ["main"]
