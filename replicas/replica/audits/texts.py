# SPDX-License-Identifier: Apache-2.0
"""What operators are told when an audit finds that the states of replicas differ."""

from typing import Final

from dthreading._system.advice import command_line
from replicas.machine.audit import HEAD, AuditDigester

__all__ = ["names_of", "own_divergence_text", "peer_divergence_text", "undecided_text"]

NAMED_MAX: Final = 3
"""The most parts that one message names."""


def names_of(parts: list[int], digester: AuditDigester) -> str:
    """Lists the first few of these parts of the state by name."""
    # Objects, whose keys are above `HEAD`, come first: the other parts usually differ only because an object does.
    names = [digester.name(part) for part in sorted(parts, key=lambda part: (part <= HEAD, part))]
    text = ", ".join(names[:NAMED_MAX])
    if len(names) > NAMED_MAX:
        text += f" and {len(names) - NAMED_MAX} more"
    return text


def own_divergence_text(replica: int, names: str, slot: int) -> str:
    """The reason that a diverged replica gives for its exit. `names` is from `names_of`."""
    replace = command_line("members replace", replica, "ADDRESS")
    return (
        f"the state of this replica, {replica}, differs from that of the majority in {names}, as it was in slot {slot}:"
        " its memory has gone bad, or its program, so it takes no further part; let a learner on an empty data"
        f" directory take its place (`{replace}`), and test the machine's memory"
    )


def peer_divergence_text(replica: int, names: str, slot: int) -> str:
    """The notice that the other replicas log about a diverged one."""
    replace = command_line("members replace", replica, "ADDRESS")
    return (
        f"the state of replica {replica} differs from that of the majority in {names}, as it was in slot {slot}: it"
        f" stops by itself; let a learner take its place (`{replace}`)"
    )


def undecided_text(replicas: list[int], member_count: int, parts: list[int], digester: AuditDigester) -> str:
    """The notice about parts that differ among `replicas`, and have no majority."""
    names = names_of(parts, digester)
    return (
        f"the states of {_replicas_text(replicas)} differ in {names}, as it was in slot {digester.slot},"
        f" and no majority of the {member_count} members says which one is right: they go on; start the members that"
        " are down, or restart these one after the other, so that each makes its state anew from its disk"
    )


def _replicas_text(replicas: list[int]) -> str:
    noun = "replicas" if len(replicas) > 1 else "replica"
    return f"{noun} {' and '.join(map(str, replicas))}"
