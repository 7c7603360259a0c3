# SPDX-License-Identifier: Apache-2.0
"""Plain sequential descriptions of what `threading` and `queue` do, by kind. They share no code with the replicas.

- `model` has the base class, and explains what a model is.
- `locks` has the locks and conditions, `semaphores` has the semaphores, and `events` has `Event` and `Barrier`.
- `queues` has the queues, and `queue_state` has their state and the orders of their items.
- `containers` has `Dict`, `List`, `Set` and their relatives.
- `replicated` uses a user's class as its own model.
"""

from importlib import import_module
from typing import Final

from dthreading._client.kinds import KINDS
from dthreading.testing.history.models.model import Model
from dthreading.testing.history.models.replicated import Replicated

__all__ = ["MODELS", "Model"]


def _import_model(module: str, name: str) -> type[Model]:
    """Returns the model class `name` from a module of this package, which the table of kinds names."""
    model: type[Model] = getattr(import_module(f"{__name__}.{module}"), name)
    return model


MODELS: Final = {name: _import_model(kind.model, name) for name, kind in KINDS.items() if kind.model}
"""The model class of each kind. "Object" stands for users' classes; a Condition is part of its lock's model."""
MODELS["Object"] = Replicated
