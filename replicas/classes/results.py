# SPDX-License-Identifier: Apache-2.0
"""Encodes the results of a worker's calls, and collects them for one entry of the log.

A *batch* is the calls of one object whose results go into one entry. `OpenBatch` collects them until it is full, and
`AnswerEncoder` encodes what a method has returned or raised, within the limit of an answer.
"""

from bisect import bisect_right
from collections.abc import Callable, MappingView
from typing import Any, Final

from dthreading.errors import NotPlain
from dthreading.wire.classes.data import SCALARS, Iterated
from dthreading.wire.limits import COMMAND_BYTES_MAX
from replicas.classes.class_loader import LoadedProgram
from replicas.classes.failures import CallRefused
from replicas.classes.library import Clock
from replicas.classes.worker_messages import CallOutcome, Key, Step

# --- Batches

BATCH_BYTES: Final = 512 * 1024
BATCH_STEPS: Final = 500
BATCH_S: Final = 0.02
"""The limits of one batch. The remaining calls go into the next entry."""


class OpenBatch:
    """The results that are not reported yet. `clock` limits the time of a batch."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.steps: list[Step] = []
        """The outcome of each call, for the log."""
        self._read_answers: list[tuple[Key, object]] = []
        """The answers to reads that have changed nothing. They are not logged."""
        self._size = 0
        self._deadline_s = 0.0

    def begin(self) -> None:
        """Starts counting towards the limits of size and time."""
        self._size = 0
        self._deadline_s = self._clock.monotonic() + BATCH_S

    @property
    def is_full(self) -> bool:
        """Whether the batch has reached a limit. An empty one never has, so that every batch makes progress."""
        count = len(self.steps) + len(self._read_answers)
        if count == 0:
            return False
        return self._size >= BATCH_BYTES or count >= BATCH_STEPS or self._clock.monotonic() > self._deadline_s

    def add_bytes(self, count: int) -> None:
        """Counts arguments, an answer or a change of the state towards the batch's size."""
        self._size += count

    def record(self, outcome: CallOutcome, key: Key, value: object = None) -> None:
        """Adds a step. `CallOutcome` describes the values."""
        self.steps.append((outcome, key, value))

    def unlog_last_answer(self) -> None:
        """Keeps the last step out of the log, if it is an answer.

        Call it right after recording the step of a read that has changed nothing.
        """
        outcome, key, answer = self.steps[-1]
        if outcome == CallOutcome.ANSWERED:
            self.steps.pop()
            self._read_answers.append((key, answer))

    def take(self) -> tuple[list[Step], list[tuple[Key, object]]]:
        """Removes and returns the steps, and the (key, answer) pairs of the reads that are not logged."""
        results = self.steps, self._read_answers
        self.steps = []
        self._read_answers = []
        return results


# --- Answers

ANSWER_BYTES_MAX: Final = COMMAND_BYTES_MAX // 2 + 64 * 1024
"""The largest answer: it shares an entry of the log with a part of a change."""

type EncodedError = tuple[str, bytes, str, int]
"""An error for a caller: the name of its class, its details, and the module and line that raised it."""


class AnswerEncoder:
    """Encodes values of the program `loaded`, and counts their size towards `batch`.

    A result or argument that is too large, or cannot be sent, raises `CallRefused`.
    """

    def __init__(self, loaded: LoadedProgram, batch: OpenBatch) -> None:
        self._loaded = loaded
        self._codec = loaded.codec
        self._batch = batch

    def encode_result(self, result: Any) -> bytes:
        """Encodes a return value."""
        # Iterators and views refer to the state, so their items are sent. An iterator whose class belongs to the
        # user's program, and so is in `names`, is sent like any other instance.
        if type(result) not in SCALARS:
            if hasattr(result, "__next__") and id(type(result)) not in self._loaded.names:
                result = Iterated(result)
            elif isinstance(result, MappingView):
                result = list(result)  # type: ignore[call-overload]  # only its subclasses declare `__iter__`
        return self._encode(self._codec.dumps_answer, result)

    def encode_first(self, elements: list[object]) -> bytes:
        """Encodes as many of the first elements as fit into an answer, and at least one."""
        return self._encode(self._dump_first, elements)

    def encode_arguments(self, values: list[object]) -> bytes:
        """Encodes the arguments with which `then` redirects a call."""
        return self._encode(self._codec.dumps, values)

    def encode_error(self, error: BaseException) -> EncodedError:
        """Encodes an error. SystemExit and the like become a RuntimeError, so that they do not end the caller."""
        module, line = self._loaded.place_of(error)
        if not isinstance(error, Exception):
            error = RuntimeError(f"a method of {self._loaded.cls.__name__} has raised {error!r}")
        name, details = self._codec.dumps_error(error, ANSWER_BYTES_MAX)
        self._batch.add_bytes(len(details))
        return name, details, module, line

    def _dump_first(self, elements: list[object]) -> bytes:
        data = self._codec.dumps_answer(elements)
        if len(data) <= ANSWER_BYTES_MAX:
            return data

        def size_of(count: int) -> int:
            return len(self._codec.dumps_answer(elements[:count]))

        # The candidates are 1, 2, 3 and so on, so the number of those that fit is also the largest that fits.
        count = bisect_right(range(1, len(elements)), ANSWER_BYTES_MAX, key=size_of)
        return self._codec.dumps_answer(elements[: max(count, 1)])

    def _encode(self, dumps: Callable[[Any], bytes], value: object) -> bytes:
        try:
            data = dumps(value)
        except NotPlain as error:
            raise CallRefused("type", f"{self._loaded.cls.__name__}: {error}") from None
        if len(data) > ANSWER_BYTES_MAX:
            why = (
                f"the method has returned an answer of {len(data)} bytes; ANSWER_BYTES_MAX = {ANSWER_BYTES_MAX} is the"
                " limit"
            )
            raise CallRefused("limit", why)
        self._batch.add_bytes(len(data))
        return data
