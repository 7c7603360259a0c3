# SPDX-License-Identifier: Apache-2.0
"""Mutants of consensus, each with a small scope that finds it."""

from typing import Final

from tests.faults.model_check.mutation import Mutant
from tests.faults.model_check.paxos.definitions import Scope

_PLAIN = Scope(ballots=2, slots=1, catching_up=False)
_COMMANDS = Scope(ballots=2, slots=2, catching_up=False)
_SLOW = Scope(ballots=1, slots=1, slow_disk=True, beats=1, standing=(1,), catching_up=False)
_GROWS = Scope(replicas=3, members=(1, 2), changes=((1, 2, 3),), ballots=2, slots=2, standing=(1, 2))
_SHRINKS = Scope(replicas=3, changes=((1, 2),), ballots=2, slots=3, standing=(1,))
_REPLACES = Scope(replicas=3, members=(1, 2), changes=((2, 3),), ballots=2, slots=2, standing=(1, 2))
_TWO_OF_ONE = Scope(replicas=2, members=(1,), changes=((1, 2),), ballots=3, slots=3)

MUTANTS: Final = (
    Mutant(
        "phase 1 takes the first value that it hears of",
        "replicas/paxos Candidacy.keep_best",
        {"false": "ballot best"},
        Scope(ballots=3, slots=1, catching_up=False),
    ),
    Mutant("a promise is not persisted", "replicas/paxos Acceptor.promise", {"skips": "unsealed"}, _PLAIN),
    Mutant(
        "a promise is answered before it is durable",
        "replicas/paxos Paxos.on_prepare",
        {"confuses": "send_after_sync with send_now"},
        _SLOW,
    ),
    Mutant("an acceptor accepts below its promise", "replicas/paxos Paxos.on_accept", {"false": "promised"}, _PLAIN),
    Mutant(
        "a quorum is half of the members",
        "replicas/paxos Configuration.quorum",
        {"returns": "len(self.members) // 2"},
        _PLAIN,
    ),
    Mutant(
        "acknowledgements are counted, not acceptors",
        "replicas/paxos Leadership.record_progress",
        {"replaces": "followers source: follower = min(self.followers.values(), key=lambda each: each.acked)"},
        _SLOW,
    ),
    Mutant(
        "a leader counts itself before its own sync",
        "replicas/paxos Leadership.chosen",
        {"returns": "min(self.last, self._quorum_of(self.last, [one.acked for one in self.followers.values()]))"},
        _SLOW,
    ),
    Mutant(
        "a heartbeat's answer claims what is not on disk yet",
        "replicas/paxos Following.take_answers",
        {"confuses": "upto with received"},
        _SLOW,
    ),
    Mutant(
        "a leader serves before its LEADS is chosen",
        "replicas/paxos Paxos.ready",
        {"confuses": "chosen with last"},
        _PLAIN,
    ),
    Mutant(
        "a candidate forgets what it has accepted itself",
        "replicas/paxos Candidacy.recover_entries",
        {"skips": "keep_best"},
        _PLAIN,
    ),
    Mutant(
        "a follower takes the leader's floor for what it accepted under another ballot",
        "replicas/paxos Following.known_chosen",
        {"returns": "0 if self.received is None else min(self._acceptor.log.last, self.commit)"},
        Scope(ballots=3, slots=2, catching_up=False),
    ),
    Mutant(
        "what was accepted under an older ballot counts under the new one",
        "replicas/paxos Following.accepted_before",
        {"true": "ballot"},
        _COMMANDS,
    ),
    Mutant(
        "a follower accepts on top of a suffix that was never chosen",
        "replicas/paxos Following.try_join",
        {"confuses": "chosen with last", "replaces": "accepted_before: self.received = self._acceptor.log.last"},
        Scope(ballots=3, slots=2, catching_up=False),
    ),
    Mutant(
        "a change of members rules before it is chosen",
        "replicas/paxos Paxos.reconfigure",
        {
            "replaces": "propose: leadership.propose(int(EntryKind.CONFIGURATION), "
            "encode_configuration(configuration)); "
            "leadership.configuration = self.configuration = configuration; return leadership.last"
        },
        _SHRINKS,
    ),
    Mutant(
        "a leader proposes past its change of members",
        "replicas/paxos Paxos.reconfigure",
        {
            "replaces": "propose: return leadership.propose(int(EntryKind.CONFIGURATION), "
            "encode_configuration(configuration))"
        },
        _SHRINKS,
    ),
    Mutant(
        "a new leader proposes past a change of members that it found",
        "replicas/paxos Paxos.become_leader",
        {"skips": "configuration_slot slot"},
        _GROWS,
    ),
    Mutant(
        "a leader goes on in a new epoch without phase 1",
        "replicas/paxos Paxos.enter_epoch",
        {
            "replaces": "prepare: new = self._leadership = Leadership(self._acceptor, self.replica, "
            "self.configuration, "
            "self._now_ms); new.leads_slot = new.propose(int(EntryKind.LEADS), encode_ballot(new.ballot))"
        },
        _TWO_OF_ONE,
    ),
    Mutant(
        "in a new epoch, phase 1 counts a quorum of the old one's size",
        "replicas/paxos Candidacy.is_complete",
        {"replaces": "configuration: quorum = self.configuration.quorum - (self.configuration.epoch > 1)"},
        _TWO_OF_ONE,
    ),
    Mutant(
        "in a new epoch, phase 2 counts a quorum of the old one's size",
        "replicas/paxos Leadership.quorum_of",
        {"returns": "sorted([own, *others])[-self._quorum + (self.configuration.epoch > 1)]"},
        _TWO_OF_ONE,
    ),
    Mutant(
        "a candidate whose epoch ended goes on with the votes of the old one",
        "replicas/paxos Paxos.enter_epoch",
        {"false": "candidacy"},
        _REPLACES,
    ),
    Mutant(
        "a learner's acknowledgement counts",
        "replicas/paxos Leadership.__init__",
        {
            "replaces": "followers: self.followers = {one: FollowerState(self.base, now_ms) for one in (1, 2, 3) "
            "if one != replica}"
        },
        _GROWS,
    ),
    Mutant("a leader that is removed leads on", "replicas/paxos Paxos.enter_epoch", {"skips": "step_down"}, _REPLACES),
)
