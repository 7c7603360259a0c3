# SPDX-License-Identifier: Apache-2.0
"""Plain sequential descriptions of what `threading` and `queue` do, by kind. They share no code with the replicas."""

from __future__ import annotations

from importlib import import_module
from typing import Final

from dthreading._client.kinds import KINDS
from dthreading.testing.history.models.model import Model
from dthreading.testing.history.models.replicated import Replicated

__all__ = ["MODELS", "Model"]

MODELS: Final[dict[str, type[Model]]] = {
    **{name: getattr(import_module(f"{__name__}.{kind.model}"), name) for name, kind in KINDS.items() if kind.model},
    "Object": Replicated,
}
