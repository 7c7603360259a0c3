# SPDX-License-Identifier: Apache-2.0
"""Records the permits of a semaphore, or the unfinished items of a queue, that this process's threads have taken.

Both are called *permits* here. A thread has one grant for each session, whose amount is the number of its permits.
The holder of a grant is the thread's *token*, the number that `thread_token` returns. `grants` explains grants, and why
they are recorded.

A semaphore that limits concurrency (`excludes`) also protects its holders' changes. If a thread's permit is lost with
its session, another process may be using that permit now, so the thread's further changes must raise LockLost. We say
that the permit *fences* its thread (see `fencing`), and `ThreadGrants.fences` says whether one does.

For a lock that question is easy, but permits are all alike, and any thread may release one. Suppose that threads A and
B hold a permit each, and thread C releases one. The record has to remove A's or B's, and cannot know which was meant.
If it removes A's while A is still working, A must stay fenced. There are three such cases, in which the grants alone
give the wrong answer:

- A thread without permits has released one, as above (`_has_guessed_holder`). The thread whose permit the record has
  removed is still fenced.
- A release has failed, and its permits are back on record (`_failed`). They do not fence their thread, which has left
  its `with` block.
- A private object was shared while permits were held (`_has_unknown_takers`). Nobody is fenced, since it is unknown who
  has them.
"""

from collections import defaultdict
from typing import Final

from dthreading._client.holds import caller_holds
from dthreading._client.holds.forks import may_return_to_parents_code
from dthreading._client.holds.grants import NO_FENCE, Grants, HeldGrant
from dthreading._client.holds.interrupts import call_and_record
from dthreading._client.process.threads import ident_of, thread_token
from dthreading._client.session.calls import NO_SESSION
from dthreading._system import unpatched
from dthreading.errors import LockLost
lazy from dthreading._client.holds.grants import Key, UndoLog
lazy from dthreading._client.holds.records import ItemOrigin
lazy from dthreading._client.session.calls import DeletionMarks

_ENDED: Final = -1
"""Stands for the holder of all permits whose threads have ended."""

_HOLDERS_MIN: Final = 256
"""The record looks for threads that have ended only if it has more holders than this."""


class _ThreadState(unpatched.local):
    """The part of a record that each thread has for itself, and that ends with the thread.

    As for any `threading.local`, `__init__` runs again in each thread.
    """

    def __init__(self) -> None:
        self.release_count = 0
        """How many of the thread's releases have succeeded or failed."""
        self.ended_holds: defaultdict[int, int] = defaultdict(int)
        """How often the thread has released its last permit, by token. Under `testing`, a thread has several tokens."""
        self.session = NO_SESSION
        """The session in which the thread last took a permit. It is reset when the thread itself releases its last."""


class ThreadGrants(Grants):
    """The record of one semaphore or queue. A method acts for the calling thread, unless it is given a holder.

    While the process keeps a semaphore (see `locks.kept`), its threads take permits without this record. The permits
    that they have when the keeping ends wait in `_handed_over`, until `_record_handover` moves them into the tables.
    That is why `note`, `remove`, `fences` and `takers` begin with that call. Without it, `remove` would not find a
    permit that the thread has taken during the keeping.
    """

    __slots__ = ("_failed", "_forker_had_permits", "_has_guessed_holder", "_has_unknown_takers", "_holders_max", "_own")

    FINAL_ERRORS = LockLost
    """A release that raises LockLost does not put its permits back on record, since they are gone in the group too."""

    def __init__(self, *, outlives_proxies: bool) -> None:
        super().__init__(outlives_proxies=outlives_proxies)
        self._own = _ThreadState()
        self._failed: dict[Key, int] = {}
        """For each grant, how many permits are back on record after a failed release. Those fence nobody."""
        self._forker_had_permits = False
        """Whether the thread that forked this process may have had permits: see `forker_held`."""
        self._holders_max = _HOLDERS_MIN
        """With more holders than this, `note` calls `_merge_ended`."""
        self._has_unknown_takers = False
        """True while the record does not know which threads have the permits. It is reset when the record is empty."""
        self._has_guessed_holder = False
        """Whether the record has had to choose whose permit a release meant. It is reset when the record is empty."""

    def _of(self, holder: int | None) -> list[HeldGrant]:
        return list(super()._of(holder))  # a copy, since a signal handler may acquire or release during a loop

    def _on_empty(self) -> None:
        super()._on_empty()
        if not self._all:
            self._has_unknown_takers = self._has_guessed_holder = False

    def _merge_ended(self) -> None:
        """Merges the grants of all threads that have ended, so that the record stays small.

        A server may start a thread for each item, and never call `task_done`.
        """
        for grant in self._of(None):
            if grant.holder != _ENDED and ident_of(grant.holder) is None:
                self._pass_to_ended(grant)
                self._failed.pop(grant.key, None)
        self._holders_max = max(_HOLDERS_MIN, 2 * len(self.by_holder))

    def _pass_to_ended(self, grant: HeldGrant) -> None:
        """Moves the grant's permits to the holder `_ENDED`.

        It adds them there before it removes them here, so that a reader without the mutex never misses them. An
        interrupt between those two steps would leave them on record twice. `call_and_record` prevents that: it runs the
        second step even after an exception, and `added` says whether the first has taken effect.
        """
        added: UndoLog = []
        if amount := self._amounts.get(grant.key):
            call_and_record(
                lambda: self.add(grant._replace(holder=_ENDED), amount, added),
                lambda _: self.forget(grant) if added else None,
            )

    # --- taking and releasing

    def note(
        self,
        session: int,
        n: int = 1,
        deletion_marks: DeletionMarks | ItemOrigin | None = None,
        log: UndoLog | None = None,
    ) -> None:
        """Records that the thread has taken `n` permits in the session. `log` gets them in the same step.

        The thread's grant becomes the newest on record, even if it existed before. A thread without permits releases
        the oldest grant of a session, which is thus that of the thread that has gone longest without taking one.

        If the object `excludes`, the permits fence the thread's changes from now on. The process also gives back the
        kept locks that would endanger the new hold: see `KeptPrimitive.endangers`.
        """
        thread = thread_token()
        grant = HeldGrant(thread, None, session, NO_FENCE, deletion_marks)
        with self._updating:
            if self._handed_over:
                self._record_handover()
            if len(self.by_holder) > self._holders_max:
                self._merge_ended()
            # The thread may still have items of an earlier queue of this name, which was deleted. With `redeliver=True`
            # they are forgotten here, since the thread has gone on to the new queue.
            if self.redelivers:
                for former in self._of(thread):
                    if former.deletion_marks:
                        self.forget(former)
            self.add(grant, n, log)
            self._own.session = session
            if len(self._all) > 1 and grant.key in self._all:
                self._all.move_to_end(grant.key)
        if self.excludes:
            caller_holds.note(self, thread, session)
            self.stop_keeping_others(session)

    def remove(self, holder: int, n: int, removed: UndoLog, session: int = NO_SESSION) -> int:
        """Takes `n` permits off the record for a release by `holder`, and returns how many were not on record.

        If the holder has too few, those of other threads are removed: see `Grants.next_to_release`. `removed` gets all
        of them, so that `restore` can put them back if the release fails.
        """
        with self._updating:
            if self._handed_over:
                self._record_handover()
            unrecorded = super().remove(holder, n, removed, session)
            for grant, _amount in removed:
                self._note_removed(grant, holder)
        return unrecorded

    def _note_removed(self, grant: HeldGrant, releaser: int) -> None:
        """Updates what `fences` and `fence_of` need, after a release has removed some permits of that grant."""
        if grant.holder != releaser and self._all:
            self._has_guessed_holder = True
        if (grant.session, releaser, NO_FENCE) not in self._all:  # it has no permit of that session left
            self._own.ended_holds[releaser] += 1
            self._own.session = NO_SESSION
        if self._failed:  # the count of failed permits must not exceed the permits that are left
            key = grant.key
            if failed := min(self._failed.pop(key, 0), self._amounts.get(key, 0)):
                self._failed[key] = failed

    def restore(self, removed: UndoLog) -> None:
        """Puts the permits of a failed release back on record, and notes that they no longer fence their thread."""
        super().restore(removed)
        for grant, amount in removed:
            self._failed[grant.key] = self._failed.get(grant.key, 0) + amount

    @property
    def release_count(self) -> int:
        """How many of this thread's releases have succeeded or failed. An interrupt must not repeat such a release."""
        return self._own.release_count

    def count_release(self) -> None:
        self._own.release_count += 1

    def forget_all(self) -> None:
        self._failed.clear()
        self._has_unknown_takers = self._has_guessed_holder = False
        super().forget_all()

    # --- who has permits

    def fences(self, thread: int, session: int) -> bool:
        """Whether the thread holds a permit of that session, or may do so.

        Only its latest permits count: another process may have released the earlier ones, as a consumer does for its
        producer.
        """
        with self._updating:
            self._record_handover()
            if self._has_unknown_takers:
                return False
            latest = self.latest_of(thread)
            if latest is None:  # the record may have removed this thread's permit when another thread released
                return self._has_guessed_holder and self._own.session == session and session in self._totals
            return latest.session == session and self._amounts.get(latest.key, 0) > self._failed.get(latest.key, 0)

    def fence_of(self, thread: int) -> int:
        """Returns the number of the thread's current hold, since permits have no fences that could identify it.

        A hold lasts until the thread has released its last permit.
        """
        return self._own.ended_holds[thread]

    def has_own(self) -> bool:
        """Whether the thread may have permits on record, lost or not."""
        if not self._all:
            return False
        return thread_token() in self.by_holder or (self._has_guessed_holder and self._own.session != NO_SESSION)

    def note_unknown_takers(self) -> None:
        """Notes that it is unknown which threads have the permits.

        To share a private object, the calling thread takes permits on behalf of all threads. They stay its grants,
        since a child that it forks may release them.
        """
        self._has_unknown_takers = bool(self._all)

    def takers(self, session: int) -> dict[int, int]:
        """Returns how many permits each live thread has in that session, for deadlock reports. Empty if unknown."""
        if self._handed_over:  # the service thread asks, and must not wait for the mutex
            for is_acquired in map(self._updating.acquire, (False,)):  # no interrupt can come before the `try`
                if is_acquired:  # otherwise the mutex's holder is about to record them
                    try:
                        self._record_handover()
                    finally:
                        self._updating.release()
        if self._has_unknown_takers or self._has_guessed_holder:
            return {}
        takers = super().takers(session)
        return {thread: n for thread, n in takers.items() if ident_of(thread) is not None}

    # --- forks

    @property
    def forker_held(self) -> bool:
        """Whether a thread with permits has forked this process, which may reach that thread's `finally: release()`."""
        return self._forker_had_permits and may_return_to_parents_code()

    def _note_fork(self, forker: int) -> None:
        """Sets `_forker_had_permits` in a new child, while the record still has the parent's grants.

        The forking thread may have permits in three ways: its own process was forked with permits, it has a grant, or
        the record may have removed its grant when another thread released.
        """
        may_have_permits = self._has_guessed_holder and self._own.session in self._totals
        self._forker_had_permits = self.forker_held or forker in self.by_holder or may_have_permits
