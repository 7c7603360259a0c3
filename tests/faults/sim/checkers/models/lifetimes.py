# SPDX-License-Identifier: Apache-2.0
"""The reference model of runs, and of what a process keeps without a session. It searches where the replicas count."""

from typing import TYPE_CHECKING

from dthreading.wire.identifiers import TEMPORARY, flags_of
from dthreading.wire.messages import Attach, Lifetime, Note, is_leaving_note, is_test_run, note_in
from replicas.machine import lifetimes
from replicas.objects import owners
from tests.faults.sim.checkers.models.base import Model, Raises
from tests.faults.sim.checkers.models.containers import Dict
from tests.faults.sim.checkers.models.queues import SimpleQueue

if TYPE_CHECKING:
    from tests.faults.sim.checkers.models.reference import Reference


class Lifetimes:
    """Runs and processes have the keys that the log's `Finish` and `Reset` entries name."""

    def __init__(self, reference: Reference) -> None:
        self._reference = reference
        self.joined: dict[int, list[str]] = {}
        """By session, its runs and processes, the oldest first."""
        self.process: dict[int, str] = {}
        self.began_us: dict[int, int] = {}
        """By session, when its process began, according to its latest note about a queue whose options have changed."""
        self.outlived: set[int] = set()
        self.run: dict[Model, str] = {}
        self.kept: dict[Model, set[str]] = {}
        self.finished: dict[str, int] = {}
        self.programs: dict[str, set[str]] = {}
        self.losses: dict[tuple[str, str, str], Model] = {}
        self.entered: list[tuple[str, str, bool]] = []
        """Each time that a process came to a finished run: its token, the run, and whether it reset it."""

    def _objects(self, key: str) -> list[Model]:
        return [one for one in self._reference.objects.values() if key in {self.run.get(one), *self.kept.get(one, ())}]

    def _has_session(self, key: str) -> bool:
        return any(key in keys for keys in self.joined.values())

    def _exists(self, key: str) -> bool:
        return self._has_session(key) or bool(self._objects(key))

    def is_idle(self, key: str) -> bool:
        """Return whether it has objects and no session."""
        return not self._has_session(key) and bool(self._objects(key))

    def keeps(self, model: Model) -> bool:
        """Return whether an object stays although nobody is attached and it may be in its initial state."""
        if model.lifetime == Lifetime.PRIVATE:
            return bool(self.kept.get(model))
        return bool(getattr(model, "lost", 0)) and bool(self.kept.get(model))

    def _run_for(self, namespace: str, name: str) -> str:
        parts = name.split(".")
        keys = [f"{namespace}\0{'.'.join(parts[:n])}" for n in range(len(parts), 0, -1)]
        return next(filter(self._exists, keys), "")

    def _join(self, session: int, key: str) -> None:
        if not self._exists(key):
            self.programs.pop(key, None)
        if key not in self.joined.setdefault(session, []):
            if len(self.joined[session]) > lifetimes.OWNERS_UNCHECKED_MAX:
                self._leave_empty(session)
            self.joined[session].append(key)
            self._reference.members[key] = self._reference.slot
            self.finished.pop(key, None)

    def _leave_empty(self, session: int) -> None:
        """Have a session leave its two oldest owners, unless they have objects or are its own process."""
        first, second, *others = self.joined[session]
        kept = [key for key in (first, second) if self._objects(key) or key == self.process.get(session)]
        self.joined[session] = others + kept
        self._reference.seen += ["runs: a session has left an empty one"] * (2 - len(kept))

    def _enter(self, session: int, attach: Attach, note: Note) -> None:
        found = self._reference.objects.get((attach.namespace, attach.name))
        runs = [self.run.get(found, "") if found is not None else ""]
        if attach.lifetime == Lifetime.AUTOMATIC:
            runs.append(self._run_for(attach.namespace, attach.name))
            if note.owner or (note.process and not any(runs)):
                runs.append(f"{attach.namespace}\0{note.owner or attach.name}")
        for run in filter(None, runs):
            if run in self.finished and self._exists(run):
                is_new = self._reference.now_us - 1000 * note.age_ms >= self.finished[run]
                is_new = is_new and note.program not in self.programs.get(run, ())
                self.entered.append((note.process, run, is_new))
                if is_new:
                    self.end(run)
            self._join(session, run)
            self.programs.setdefault(run, set()).update(filter(None, [note.program]))

    def _leave(self, session: int, attach: Attach) -> None:
        run, known = f"{attach.namespace}\0{attach.name}", self._reference.sessions[session]
        found, owned = self._reference.objects.get((attach.namespace, attach.name)), self._objects(run)
        if run not in self.joined.get(session, ()) or known.handle_top > attach.arguments[0]:
            return
        if any(one is not found or not one.is_temporary for one in owned) or found in known.handles.values():
            return
        self.joined[session].remove(run)
        self._reference.seen.append("runs: a borrower has left one")
        if self.is_idle(run) and len(self.programs.get(run, ())) <= 1 and not self.kept.get(owned[0]):
            self.end(run)

    def noted(self, session: int, attach: Attach) -> None:
        """Apply a note."""
        if is_leaving_note(attach) and self._reference.machine_version >= 12:
            self._leave(session, attach)
        note, objects = note_in(attach), self._reference.objects
        if note is None:
            return
        if session not in self.process:
            process = self.process[session] = f"\0\0{note.process}"
            for key in (process, *[self.run[one] for one in self._objects(process) if one in self.run]):
                self._join(session, key)
        about = objects.get((attach.namespace, attach.name))
        if isinstance(about, SimpleQueue) and about.former:
            self.began_us[session] = self._reference.now_us - 1000 * note.age_ms
        if note.is_outlived:
            self.outlived.add(session)
        for token in note.ended.split():
            self.outlived -= {session} if token == note.process else set()
            self.end(f"\0\0{token}", is_loss=False)
        if note.has_raised:
            self.losses.pop((self.process[session], attach.namespace, attach.name), None)
        elif attach.lifetime != Lifetime.PRIVATE:
            self._enter(session, attach, note)
            found = objects.get((attach.namespace, attach.name))
            if found is not None and found not in self.run and not found.attached and not found.kept():
                self.made(found)
        elif note.owner and (found := objects.get((attach.namespace, attach.name))) is not None:
            self._join(session, f"\0\0{note.owner}")
            self.kept.setdefault(found, set()).add(f"\0\0{note.owner}")
            self._reference.seen.append("runs: an object was kept for a manager")

    def attaches(self, session: int, attach: Attach) -> None:
        """Prepare for an attachment, or refuse it."""
        self._enter(session, attach, Note(""))
        found = self._reference.objects.get((attach.namespace, attach.name))
        if flags_of(attach.handle) & TEMPORARY and found is not None and found.lifetime != Lifetime.AUTOMATIC:
            self._join_users(found, self._run_for(*found.key))
        lost = self.losses.get((self.process.get(session, ""), attach.namespace, attach.name))
        if lost is not None and self._reference.objects.get(lost.key) is not lost:
            raise Raises("gone")

    def _join_users(self, model: Model, run: str) -> None:
        for session, known in self._reference.sessions.items():
            if run and model in known.handles.values():
                self._join(session, run)

    def _has_backlog(self, model: Model) -> bool:
        if self._reference.machine_version < 6 or not isinstance(model, SimpleQueue) or model.over:
            return False
        return any((model.items, model.tail, model.delayed, model.handed, model.at_work))

    def would_lose_data(self, attach: Attach, model: Model) -> bool:
        """Return whether the attachment is refused, because it would make permanent data temporary."""
        is_permanent = model.lifetime == Lifetime.NAMED or (is_test_run(attach.namespace) and not model.is_temporary)
        is_conversion = flags_of(attach.handle) & TEMPORARY and is_permanent
        if self._reference.machine_version < 12 or not is_conversion:
            return False
        if isinstance(model, SimpleQueue):
            return any((model.items, model.tail, model.delayed, model.handed, model.at_work))
        return bool(model.entries) if isinstance(model, Dict) else model.kind == "Object" and not model.initial()

    def stores(self, handle: int, model: Model) -> None:
        """Refuse to store in a temporary object through a handle that has not asked for one."""
        if self._reference.machine_version >= 12 and model.is_temporary and not flags_of(handle) & TEMPORARY:
            self._reference.seen.append("nothing was stored in a temporary object")
            raise Raises("mismatch")

    def asked_temporary(self, model: Model) -> None:
        """Make an object temporary, unless it is a permanent queue with items."""
        was_named = model.lifetime == Lifetime.NAMED
        if was_named and self._has_backlog(model):
            self._reference.seen.append("backlog stayed permanent")
            return
        model.is_temporary, model.lifetime = True, int(Lifetime.AUTOMATIC)
        if was_named:
            self.made(model)

    def detaches(self, handle: int, model: object) -> None:
        """Prepare for the end of an attachment."""
        if self._reference.machine_version < 6 or not isinstance(model, Model) or model.gone:
            return
        if flags_of(handle) & TEMPORARY and model.lifetime == Lifetime.NAMED and not self._has_backlog(model):
            self._reference.seen.append("queue became temporary when it was left")
            self._reference.touched.add(model.key)
            self._join_users(model, self._run_for(*model.key) or "\0".join(model.key))
            self.asked_temporary(model)

    def made(self, model: Model) -> None:
        """Give an unnamed object to its run, if there is one."""
        if model.lifetime == Lifetime.AUTOMATIC and (run := self._run_for(*model.key)):
            self.run[model] = run

    def session_ends(self, session: int, models: list[Model], *, has_exited: bool, is_closed: bool) -> None:
        """End a session that is attached to these objects."""
        process = self.process.pop(session, "")
        is_absent = bool(process) and (session in self.outlived or not has_exited)
        if process and not is_absent:
            self.end(process, is_loss=False)
        for model in models:
            if is_absent and model.lifetime != Lifetime.NAMED:
                self.kept.setdefault(model, set()).add(process)
            elif model.lifetime != Lifetime.PRIVATE and getattr(model, "lost", 0) and not is_closed:
                self._join(session, f"\0\0{session}")
                self.kept.setdefault(model, set()).add(f"\0\0{session}")
        self.joined.pop(session, None)

    def time_passed(self) -> None:
        """Apply a leader's time."""
        for _ in range(lifetimes.DROPPED_AT_ONCE):
            if not (overdue := self.overdue()):
                return
            self.end(overdue[0])
        self._reference.seen += ["runs: an unused one was left for a later entry"] * bool(self.overdue())

    def overdue(self) -> list[str]:
        """Return the owners that have been unused for too long."""
        finished_by_us = self._reference.now_us - owners.UNUSED_US_MAX
        return [key for key, since_us in self.finished.items() if since_us <= finished_by_us and self._exists(key)]

    def end(self, key: str, *, is_loss: bool = True) -> None:
        """Drop a run's objects, or take a process's from it."""
        for model in self._objects(key):
            self._reference.touched.add(model.key)
            if self.run.get(model) == key:
                if self._reference.machine_version >= 11 and (model.attached or any(model.lines)):
                    self._reference.evict(model)
                self._reference.drop(model, is_loss=True)
            else:
                self.kept[model].discard(key)
                if is_loss and model.lifetime != Lifetime.NAMED and not model.initial():
                    self.losses[key, *model.key] = model
        if not self._has_session(key):
            self.finished.pop(key, None)

    def dropped(self, model: Model, *, is_loss: bool) -> None:
        """Forget an object."""
        self.run.pop(model, None)
        for process in self.kept.pop(model, ()):
            if is_loss and (model.gone or not model.initial()):
                self.losses[process, *model.key] = model
