# SPDX-License-Identifier: Apache-2.0
"""Decides from its directory and options how a replica starts: it forms a group, was admitted before, or asks to join.

Options place a replica only once. From then on its directory says who it is, where, and in which group: a service keeps
its command line for years, while the hosts that it names come and go.
"""

from __future__ import annotations

import random
from dataclasses import replace

from replicas.daemon.settings.address import Address, BadOptions
from replicas.daemon.settings.options import Options
from replicas.daemon.settings.placement import is_wildcard, listening_for
from replicas.daemon.sockets.peers import dialable
from replicas.objects.machine_limits import MACHINE_VERSION, Limits
from replicas.paxos.values import Configuration, EntryKind, decode_configuration
from replicas.replica.formation import Formation, formed_of
from replicas.replica.members.admission import Admission
from replicas.storage import MemoryStorage, Storage

__all__ = ["beginning", "placed"]


def placed(options: Options, storage: Storage | MemoryStorage) -> Options:
    """The options, corrected by what the directory knows. Their `problem` then says what was overridden.

    Raises:
        BadOptions: they have a problem and the directory is new; or they name another address than the directory, which
        is
            then the wrong one, or a copy.

    """
    replica, history = _history(storage)
    known = [member.address for configuration in history for member in configuration.members if member.id == replica]
    if not known:  # it is new, or a learner that has not learned of itself yet
        if options.problem and not (replica and options.has_explicit_address and not is_wildcard(options.address)):
            raise BadOptions(options.problem)
        return replace(options, stored_id=replica)
    members = dialable({member.id: member.address for member in history[-1].members if member.id != replica})
    is_meant = options.has_explicit_address or not (options.problem or options.join)
    if not members and is_meant and not is_wildcard(options.address):
        address = options.address  # a group of one may move: no peer has to find it
    else:
        address = Address.parse(known[-1])
    cluster = tuple(place for _, place in sorted({**members, replica: address}.items()))
    lists = [{member.address for member in configuration.members} for configuration in history]
    problem = options.problem
    if len(options.cluster) > 1 and set(map(str, options.cluster)) not in lists:
        problem = f"--cluster names {', '.join(map(str, options.cluster))}, which it has never known as its group"
    return replace(_relocated(address, replica, options), cluster=cluster, stored_id=replica, problem=problem)


def _history(storage: Storage | MemoryStorage) -> tuple[int, list[Configuration]]:
    """The replica's id, and the configurations that its directory has, the latest last; 0 and none, if it is new."""
    identity, durable = storage.identity, storage.recovered.durable
    assert identity is not None
    if identity.formation is None:
        return 0, []
    replica, genesis, _ = Admission.of(identity.formation, identity.incarnation)
    changes = [decode_configuration(entry.value) for entry in durable.entries if entry.kind == EntryKind.CONFIGURATION]
    return replica, [genesis, durable.configuration or genesis, *changes]


def _relocated(address: Address, replica: int, options: Options) -> Options:
    if address == options.address and (options.has_explicit_address or not options.problem):
        return options
    listen = listening_for(address, options.listen if options.has_explicit_address else None)
    if listen is None:
        raise BadOptions(
            f"{options.data_dir} is that of replica {replica} at {address}, but this one was started at"
            f" {options.address}: the others look for it there; to move it, replace it by a new one"
        )
    names = options.names
    if names is not None and names.listen is not None and names.listen.host == options.listen.host:
        names = names._replace(listen=names.listen._replace(host=listen.host))
    return replace(options, address=address, listen=listen, names=names)


def beginning(options: Options, storage: Storage | MemoryStorage, now_ms: int) -> Formation | Admission | None:
    """The replica's part in forming its group, or the admission in its directory; None if it has to ask to join."""
    assert storage.identity is not None
    known = storage.identity.formation
    admission = Admission.decode(known) if known is not None else None
    if admission is not None or (options.join and known is None):
        return admission
    return Formation(
        addresses=tuple(map(str, options.cluster)) if known is None else formed_of(known),
        replica=options.replica,
        incarnation=storage.identity.incarnation,
        formation=known,
        cluster=f"{random.SystemRandom().getrandbits(64):016x}",
        settings=b"" if options.embedded else Limits(machine_version=MACHINE_VERSION).to_settings(),
        now_ms=now_ms,
    )
