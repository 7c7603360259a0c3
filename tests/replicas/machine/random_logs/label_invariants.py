# SPDX-License-Identifier: Apache-2.0
"""What must hold of a queue's ids and lanes. Each item's stage is found where it is stored, not from its label."""

from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import chain

from replicas.objects.queues.contents import QueueContents
from replicas.objects.queues.labels import RESTING, Label, Labels
from tests.replicas.machine.random_logs.calls import IDS


def violations(contents: QueueContents, labels: Labels) -> Iterator[str]:
    """Yields the invariants that do not hold."""

    def labelled(serials: Iterable[int]) -> list[Label]:
        return [label for serial in serials if (label := labels.get(serial)) is not None]

    queued = [entry.serial for entry in contents.queued(contents.qsize + 1)]
    del queued[len(queued) - contents.backoffs.size :]
    ready, held = labelled(queued[: contents.size]), labelled(sorted(queued[contents.size :]))
    delayed = labelled(
        serial for (serial, *_), *_ in chain(contents.delayed.dump_rows(), contents.backoffs.dump_rows())
    )
    running = labelled(entry.serial for entry in chain.from_iterable(contents.deliveries.retained()))
    if len(held) != contents.held:
        yield "`held` is not the number of labelled items that await their turn"
    yield from _violations_of_ids(labels, {"waiting": ready + held, "delayed": delayed, "running": running})

    under_way = Counter(label.lane for label in running + [label for label in delayed if label.place == RESTING])
    running_ids = {label.id for label in running} - {b""}

    def may_start(label: Label) -> bool:
        return label.id not in running_ids and not (label.lane and 0 < label.limit <= under_way[label.lane])

    ready_lanes = [label.lane for label in ready if label.lane]
    if len(set(ready_lanes)) < len(ready_lanes):
        yield "a lane has several ready items"
    if not all(map(may_start, ready)):
        yield "an item is ready before its turn"
    firsts = {label.lane or index: label for index, label in reversed(list(enumerate(held)))}
    if any(may_start(label) and label.lane not in ready_lanes for label in firsts.values()):
        yield "an item is held although it is its turn"
    if labels.has_lanes != any([*under_way, *ready_lanes, *[label.lane for label in held]]):
        yield "the lanes are not those of the items"


def _violations_of_ids(labels: Labels, by_state: dict[str, list[Label]]) -> Iterator[str]:
    for alike in by_state["waiting"] + by_state["delayed"], by_state["running"]:
        ids = [label.id for label in alike if label.id]
        if len(set(ids)) < len(ids):
            yield "an id has two pending items, or two running ones"
    states = {label.id: state for state, alike in by_state.items() for label in alike if label.id}  # running is last
    if any(labels.state(item_id) != states.get(item_id) for item_id in (*IDS, *states)):
        yield "the state of an id is not that of its item"
