# SPDX-License-Identifier: Apache-2.0
"""The warning for a process whose limit is not in force, since the object was resized."""

from __future__ import annotations

from dthreading.wire.handles import flags_of, left_out
from dthreading.wire.messages import Attach, Lifetime
from replicas.machine.state import MachineState
from replicas.objects.kinds.user_object import UserObject
from replicas.objects.rate_limits import rate_in_arguments
from replicas.objects.resizable import Resizable

__all__ = ["warning_for"]


def warning_for(state: MachineState, wanted: Attach) -> str | None:
    """The warning for the session that is attaching, if one is due."""
    found = state.registry.find(wanted.namespace, wanted.name)
    if found is None or found.kind != wanted.kind or wanted.lifetime == Lifetime.PRIVATE:
        return None
    match found, wanted.arguments:
        case Resizable(resized=(*_, now)), (given, *_) if not flags_of(wanted.handle) & left_out(0):
            if given == now or given not in (found.arguments[0], *found.resized):
                return None
            what, old, new = found.kind, f"{found.parameter_names[0]}={given}", str(now)
        case UserObject(rates=(*_, rate)), (_, bytes(made_of), *_):
            asked = rate_in_arguments(made_of)
            if asked in {None, rate} or asked not in (rate_in_arguments(found.arguments[1]), *found.rates):
                return None
            what, old, new = (
                "RateLimiter",
                *(f"{one.calls:g} calls in {one.seconds:g} s" for one in (asked or rate, rate)),
            )
        case _:
            return None
    return f"the {what} {wanted.name!r} was resized to {new}, which overrides this program's {old}"
