# SPDX-License-Identifier: Apache-2.0
"""The machine versions up to `OLDEST_SERVED`, and the behaviour that each of them added.

A stored log must be replayed by the rules that wrote it, or it would lead to another state. So code that has changed
compares the group's version with one of these constants, and keeps the old behaviour below it. The newer versions are
in `dthreading/wire/versions.py`.
"""

from typing import Final

from dthreading.wire.versions import ADDED

PRIMITIVES_SINCE: Final = 1  # the first version

CLASSES_SINCE: Final = 2  # calls of users' classes, which the first worker of a later version replays

COROUTINES_SINCE: Final = 3  # the operations that only coroutines need
KEPT_LOCKS_SINCE: Final = 3
LARGE_ITEMS_SINCE: Final = 3
READ_WRITE_LOCKS_SINCE: Final = 3
WORKERS_SINCE: Final = 3  # the methods of users' classes run once, in the leader's worker

BATCHES_SINCE: Final = 4  # batches, `with task()` blocks, and the counting of deliveries
CONTAINERS_SINCE: Final = 4
RESIZE_SINCE: Final = 4  # limits can change, and a call on a refused handle tries to attach again
# An object of a user's class is dropped when it is back in its initial state, its rate limit can be changed, and a
# program is refused when another has replaced the constants of its class.
REVISED_SINCE: Final = 4
VERSION_IN_ERRORS_SINCE: Final = 4  # a refusal with TypeError carries the group's version

BATCH_TURNS_SINCE: Final = 5  # a waiting batch takes turns with other putters
BULK_CHANGES_SINCE: Final = 5  # one call changes or removes many entries of a container
CLOCK_SINCE: Final = 5  # the group's clock, and delays
CONTAINER_TURNS_SINCE: Final = 5  # clients take turns after a conflict
EXPIRY_SINCE: Final = 5
FAILURES_SINCE: Final = 5  # a queue records why items have failed, and getters wait for blocks after a shutdown
FLAGS_SINCE: Final = 5  # the low bits of a handle are flags
INCREMENT_SINCE: Final = 5
NOTES_SINCE: Final = 5  # clients describe their process, which gives unnamed objects their lifetimes
PUT_BACK_SINCE: Final = 5
SETS_SINCE: Final = 5
TAKERS_SINCE: Final = 5  # a snapshot records who has taken a Claim

BACKLOGS_SINCE: Final = 6  # a permanent queue does not become temporary while it has items
GUARD_TIMEOUTS_SINCE: Final = 6  # a duplicate of a method's call is reported as parked only if it waits at a guard
MANY_KEYS_SINCE: Final = 6  # one call reads many keys of a container
RETRY_OPTIONS_SINCE: Final = 6  # `max_deliveries` and retry delays change while in use, and outlast an empty queue

FORMER_CLASSES_SINCE: Final = 7  # a class may have `ClassOptions`, and may return after a failed upgrade
SPENDING_SINCE: Final = 7  # a rate limiter counts amounts
TRANSACTIONS_SINCE: Final = 7
READ_AHEAD_SINCE: Final = 7  # one call reads the entries that follow a key
EQUAL_ARGUMENTS_SINCE: Final = 7  # a client may read the constructor arguments of an object that has refused its own

FAIR_TRANSACTIONS_SINCE: Final = 8  # a transaction waits at all its containers, ahead of later large changes
SEVERAL_QUEUES_SINCE: Final = 8  # one call waits at several queues
LISTINGS_SINCE: Final = 8  # one read gives all items of a queue, or says that they are too many

PERMITS_SINCE: Final = 8  # several permits in one call, permits without an owner, and signals that pass on

FOLLOW_SINCE: Final = 8  # a call waits for another result of a method, or reads the changes of a mapping

KEPT_PRIORITIES_SINCE: Final = 9  # in a PriorityQueue with a `retry_delay`, a retry never goes to the tail

DELETE_ONCE_SINCE: Final = 10  # a deletion is a call in a session
READING_AGES_SINCE: Final = 10  # the group's clock keeps the time of each host's reading

CLEAN_DROPS_SINCE: Final = 11  # whatever drops an object refuses its waiters, and nothing revives its handles
BLAME_SINCE: Final = 11  # a bug breaks the object whose code has raised, and leaves no other one pinned
STRICT_DELIVERIES_SINCE: Final = 11  # a repeated `arrived` or reference, or another `redeliver`, damages no delivery
ACTING_THREADS_SINCE: Final = 11  # a barrier knows which thread runs its action
CONVERTED_SINCE: Final = 11  # no entry replaces the state with the leader's: see `adoption` and `renumbered`

ASSIGNMENTS_SINCE: Final = 12  # a plain assignment does not replace an entry that has a time to live
LIFETIMES_CHECKED_SINCE: Final = 12  # permanent data is not opened as temporary, nor stored in a temporary object
REVOCATIONS_SINCE: Final = 12  # the group keeps the ids of revoked grants
LEAVING_SINCE: Final = 12  # a process that has only unpickled a temporary object leaves its run
OWN_CLASSES_SINCE: Final = 12  # an edit of a notebook's class applies only to the objects that are opened with it
FREE_TEXTS_SINCE: Final = 12  # checksums and audits cover the code of an error, and not its text
RELEASES_SINCE: Final = 12  # only its holder releases a named object, and an exit leaves private permits taken
OWN_OPTIONS_SINCE: Final = 12  # a call goes by the limit and the retry options that its own program has given
LATEST_TAKERS_SINCE: Final = 12  # a queue records which sessions have last taken or discarded its items
TAKE_BACKS_SINCE: Final = 12  # a silent session may lose only what it has not received
CLOCK_FENCES_SINCE: Final = 12  # each new leader raises the fences to a floor from its clock
REVOKED_SESSIONS_SINCE: Final = 12  # a leader refuses the sessions from before a loss of commits
CAPACITY_SINCE: Final = 12  # every member keeps to the capacity of the smallest one
LABELS_SINCE: Final = 12  # items have ids and lanes, and a block may postpone or fail them
TWO_CLOCKS_SINCE: Final = 12  # users' classes have a steady clock beside the time of day
ITEM_TABLES_SINCE: Final = 12  # the items of a large ready-made object are stored one by one
PAGED_PEEKS_SINCE: Final = 12  # `peek` reads a queue's items in several calls


_KINDS: Final = {
    "Object": CLASSES_SINCE,
    "ReadWriteLock": READ_WRITE_LOCKS_SINCE,
    **dict.fromkeys(("Array", "Dict", "List", "Namespace", "Value"), CONTAINERS_SINCE),
    "Set": SETS_SINCE,
}
"""The version that introduced each kind of object, except for the kinds of the first release."""

_OPERATIONS: Final = {
    **dict.fromkeys(("meet", "offer"), COROUTINES_SINCE),
    **dict.fromkeys(("give_back", "keep"), KEPT_LOCKS_SINCE),
    **dict.fromkeys(("add_part", "arrived", "give_up", "part"), LARGE_ITEMS_SINCE),
    **dict.fromkeys(("end_block", "get_many", "machine_version", "put_many", "tasks_done"), BATCHES_SINCE),
    "resize": RESIZE_SINCE,
    # "thin" removes a slice with a step: see `kinds.containers.CUT_EXTENDED`.
    **dict.fromkeys(("discard", "revise", "thin"), BULK_CHANGES_SINCE),
    **dict.fromkeys(("offer_later", "put_later", "put_many_later"), CLOCK_SINCE),
    **dict.fromkeys(("end_turn", "key_turn", "whole_turn"), CONTAINER_TURNS_SINCE),
    **dict.fromkeys(("store_for", "touch"), EXPIRY_SINCE),
    **dict.fromkeys(("fail_block", "get_in_block", "peek", "peek_part", "retry_failed"), FAILURES_SINCE),
    **dict.fromkeys(("follow", "rows_since"), FOLLOW_SINCE),
    "entries_after": READ_AHEAD_SINCE,
    "increment": INCREMENT_SINCE,
    "made_of": EQUAL_ARGUMENTS_SINCE,
    "put_back": PUT_BACK_SINCE,
    "values_at": MANY_KEYS_SINCE,
    "transact": TRANSACTIONS_SINCE,
    "reset_as": FORMER_CLASSES_SINCE,
    "can_spend": SPENDING_SINCE,
    "acquire_permits": PERMITS_SINCE,
    "peek_all": LISTINGS_SINCE,
    "get_first": SEVERAL_QUEUES_SINCE,
    "fail_action": ACTING_THREADS_SINCE,
    **dict.fromkeys(("cancel_item", "item_state", "put_labelled", "put_many_labelled"), LABELS_SINCE),
    **dict.fromkeys(("attempt", "postpone_block", "reject_block"), LABELS_SINCE),
    "latest_takers": LATEST_TAKERS_SINCE,
    "peek_from": PAGED_PEEKS_SINCE,
    "release_held": RELEASES_SINCE,
    "resume_wait": TAKE_BACKS_SINCE,
}
"""The version that introduced each operation, by its name on the wire."""


def version_needed(kind: str, operation: str = "") -> int:
    """Returns the version that added that kind of object, or that operation of it; 0 if it is not listed."""
    if operation == "clear" and kind.endswith("Queue"):  # not listed, since an Event has always had one
        return FAILURES_SINCE
    return max(ADDED.get(kind, 0), ADDED.get(operation, 0), _KINDS.get(kind, 0), _OPERATIONS.get(operation, 0))
