# SPDX-License-Identifier: Apache-2.0
"""No array in a snapshot, an entry or a message can grow beyond what its reader takes.

The reader of a snapshot takes any length. That of a frame takes ELEMENTS_MAX, so each of its arrays of varying length
must be listed here with the limit that its writer keeps. The fields of messages are found by their annotations. The
arrays inside answers are found in random logs, where one that can grow soon has two different lengths.
"""

from collections import defaultdict
from collections.abc import Iterator
from typing import Any, Final, get_args, get_origin, get_type_hints
from unittest.mock import patch

from dthreading.wire import call_log, codec, limits, shared_memory
from dthreading.wire.admin.listing import CONTENTS_MAX
from dthreading.wire.auth.keys import SECRETS_MAX
from dthreading.wire.kinds import containers, queue_items
from dthreading.wire.messages import Call, Reply, Status
from replicas.daemon.sockets import clients
from replicas.daemon.sockets.link_protocol import introductions
from replicas.machine import audit, log_commands
from replicas.machine.core import Machine
from replicas.machine.reports import inspection
from replicas.paxos.values import PAGE_ENTRIES
from replicas.replica import peer_messages
from replicas.replica.clients.forwarding import FORWARD_BODIES_MAX
from replicas.replica.leases.leader_tasks import HEARD_AT_ONCE
from replicas.replica.members.member_requests import MEMBERS_MAX
from tests.replicas.machine.random_logs import reports
from tests.replicas.machine.random_logs.test_random_logs import SEEDS, applied_commands, log_of

_FROM_A_FRAME: Final = limits.ELEMENTS_MAX
"""The array is passed on from a frame, or is checked against this limit before it is sent."""

FIELDS: Final = {
    "Accept.values": PAGE_ENTRIES,
    "Acknowledge.answers": limits.LANES_PER_SESSION_MAX,
    "Attach.arguments": limits.ARGUMENTS_MAX,
    "Audit.objects": audit.PIECE,
    "Audit.sessions": audit.PIECE,
    "Audit.sessions[][]": audit.PIECE,
    "Blocked.slots": limits.PROBED_MAX,
    "BoundChallenge.proofs": SECRETS_MAX,
    "Call.arguments": limits.ARGUMENTS_MAX,
    "Call.blocks": _FROM_A_FRAME,
    "Chosen.values": PAGE_ENTRIES,
    "Configuration.members": MEMBERS_MAX,
    "Deadlocked.calls": limits.PROBED_MAX,
    "Deadlocked.raising": 1,
    "FormationStatus.addresses": MEMBERS_MAX,
    "Forward.bodies": FORWARD_BODIES_MAX,
    "LoggedCalls.done": 2 * call_log.MEMBERS_MAX,
    "LoggedCalls.gets": call_log.MEMBERS_MAX,
    "LoggedCalls.stamp": 4,
    "Hears.sessions": HEARD_AT_ONCE,
    "MemberQuery.arguments": _FROM_A_FRAME,
    "Probe.objects": limits.PROBED_MAX,
    "Probe.threads": limits.PROBED_MAX,
    "Promise.entries": PAGE_ENTRIES,
    "Promise.unknown": PAGE_ENTRIES,
    "Query.arguments": limits.ARGUMENTS_MAX,
    "Ran.after": 3,  # the id of a state
    "Ran.calls": _FROM_A_FRAME,  # each has a step
    "Ran.steps": _FROM_A_FRAME,
    "Servers.addresses": MEMBERS_MAX,
    "StackReply.places": clients.THREADS_MAX,
    "StackReply.places[]": limits.PLACES_SHOWN,
    "StackRequest.threads": clients.THREADS_MAX,
    "TakeBack.calls": shared_memory.CALLS,
    "TakeBack.unused": shared_memory.KEPT_LOCKS,
    "Wait.places": limits.PLACES_SHOWN,
    "Waits.takers": limits.PROBED_MAX,
    "Waits.waits": limits.PROBED_MAX,
    "Welcome.servers": MEMBERS_MAX,
}
"""The longest array in each field of a message or an entry."""

ANSWERS: Final = {
    "entries_after": containers.READ_AHEAD_ENTRIES_MAX,
    "latest_takers": 2,
    "offer[]": _FROM_A_FRAME,  # the caller's priority
    "offer_later[]": _FROM_A_FRAME,
    "peek": queue_items.BATCH_ITEMS_MAX,
    "peek_all": queue_items.BATCH_ITEMS_MAX,
    "peek_from": queue_items.BATCH_ITEMS_MAX,
    "state": 4,  # each kind has its own fields
    "transact[]": containers.STEPS_MAX + 1,
    "values_at": containers.KEYS_AT_ONCE_MAX,
    "query contents.delayed": CONTENTS_MAX,
    "query contents.details.delayed": CONTENTS_MAX,
    "query contents.details.rows": CONTENTS_MAX,
    "query contents.details.running": CONTENTS_MAX,
    "query contents.origin": 2,
    "query contents.origin[]": limits.ARGUMENTS_MAX,
    "query contents.rows": CONTENTS_MAX,
    "query contents.running": CONTENTS_MAX,
    "query holds": inspection.WAITERS_MAX,
    "query locks": limits.OBJECTS_LISTED_MAX,
    "query locks[].holders": inspection.WAITERS_MAX,
    "query locks[].used_by": inspection.WAITERS_MAX,
    "query locks[].waiters": inspection.WAITERS_MAX,
    "query sessions": limits.OBJECTS_LISTED_MAX,
    "query sessions[].holds": inspection.WAITERS_MAX,
    "query sessions[].uses": inspection.WAITERS_MAX,
    "query sessions[].waits": inspection.WAITERS_MAX,
}
"""The longest array in the answers to each operation or query, by its path in the answer."""


def varying_fields(hint: Any, path: str) -> Iterator[str]:
    """Yields the paths of the arrays of any length within a value of that type."""
    if isinstance(hint, type) and hasattr(hint, "_fields"):
        for name, of_field in get_type_hints(hint).items():
            yield from varying_fields(of_field, f"{hint.__name__}.{name}")
    elif get_origin(hint) is tuple:
        if ... in get_args(hint):
            yield path
        for element in get_args(hint):
            yield from varying_fields(element, f"{path}[]")


def test_every_array_field_of_a_message_or_entry_has_a_limit() -> None:
    tables = [codec.TAGS, *(each._checks.table for each in (log_commands.codec, peer_messages.codec, introductions))]
    found = {path for table in tables for cls in table.values() for path in varying_fields(cls, "")}
    assert found == set(FIELDS), "make its writer keep a limit, and list that"


def lengths_in(value: object, path: str) -> Iterator[tuple[str, int]]:
    """Yields the path and the length of each array within a value. All elements of an array have one path."""
    if isinstance(value, dict):
        for name, element in value.items():
            yield from lengths_in(element, f"{path}.{name}")
    elif isinstance(value, tuple | list):
        yield path, len(value)
        for element in value:
            yield from lengths_in(element, f"{path}[]")


def answers_in_random_logs() -> Iterator[tuple[str, object]]:
    """Yields each answer, with the name of its operation or query."""
    for log in map(log_of, SEEDS):
        operations = {}
        for command, _, effects in applied_commands(log):
            calls = map(log_commands.codec.decode, command.calls) if type(command) is log_commands.Ran else [command]
            operations |= {(c.session, c.call_slot, c.number): c.operation for c in calls if type(c) is Call}
            for session, reply in effects.replies:
                if isinstance(reply, Reply) and reply.status == Status.OK:
                    yield operations[session, reply.call_slot, reply.number], reply.value
        yield from ((f"query {name}", answer) for name, answer in reports.answers(log.replay()))


def test_every_array_of_varying_length_in_an_answer_has_a_limit() -> None:
    lengths = defaultdict(set)
    for name, answer in answers_in_random_logs():
        for path, length in lengths_in(answer, name):
            lengths[path].add(length)
    varying = {path: sorted(seen) for path, seen in lengths.items() if len(seen) > 1}
    assert not {path: seen for path, seen in varying.items() if path not in ANSWERS}, "give it a limit, and list that"
    assert not {path: seen for path, seen in varying.items() if seen[-1] > ANSWERS[path]}


def test_listed_limits_are_within_what_a_frame_may_have() -> None:
    assert not [path for path, longest in (FIELDS | ANSWERS).items() if longest > limits.ELEMENTS_MAX]


def test_reader_of_snapshots_takes_more_elements_than_a_frame_may_have() -> None:
    record = ((0,) * (limits.ELEMENTS_PER_FRAME_MAX + 100),)
    assert codec.unpack_state(codec.pack_state(record)) == record


def test_snapshot_is_loaded_only_by_the_reader_without_limits() -> None:
    """A kind might pack a part of its state itself, and unpack it with the reader of frames.

    The settings and users' classes are read by that, but it has already taken the same bytes from their entries.
    """
    unpack = codec._unpack
    for log in map(log_of, SEEDS):
        machine = log.replay()
        snapshot = machine.dump()
        with patch.object(codec, "_unpack", side_effect=unpack) as spy:
            Machine.restore([snapshot])
        limited = [call.args[0] for call in spy.call_args_list if call.kwargs.get("longest") != len(call.args[0])]
        logged = b"".join([machine.limits.to_settings(), *(entry.value for entry in log.entries)])
        assert not [body for body in limited if body not in logged]
