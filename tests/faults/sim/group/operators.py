# SPDX-License-Identifier: Apache-2.0
"""Simulated operators: each repeats one request to the members until it is done, as `dthreading members` does.

Some are interrupted, and another operator sends the same request to another replica. A task of several steps (an
errand) is a generator of commands (see operator_actions.py) that is sent the outcome of each.
"""

import random
from collections.abc import Callable, Generator, Iterable
from typing import TYPE_CHECKING, Any, NamedTuple

from dthreading.wire.admin.query_table import QUERIES, Repeat
from tests.faults.sim.group.join_requests import ENDED, Queries
from tests.faults.sim.group.replica import ConnectionEnded, ToClient

if TYPE_CHECKING:
    from tests.faults.sim.core.kernel import Kernel
    from tests.faults.sim.core.network import Network

__all__ = ["Command", "OperatorTask", "Steps"]

AGAIN_US = 100_000
"""The interval between queries while a change is in progress."""
ANSWER_US = 1_500_000
"""The timeout for one replica. The real one is longer, but real replicas that are down usually refuse at once."""
IN_VAIN_MAX = 12
"""The unanswered queries (`group_client.TIMEOUT_S`) after which the operator looks up the current members."""
INTERRUPTED = 0.3
"""The probability that a command is interrupted and repeated."""


class Command(NamedTuple):
    """An operator's command."""

    verb: str
    """A verb of `dthreading members`, or the name of any other query."""
    about: Callable[[], tuple[Any, ...] | None]
    """Returns the arguments, once they are known."""
    once: bool = False
    """Whether to stop after the first answer, whatever it is."""
    pointless: Callable[[], bool] = lambda: False
    """Returns whether to give up, because the machine concerned is permanently gone."""

    @property
    def query_name(self) -> str:
        return self.verb if self.verb in QUERIES else f"members.{self.verb}"


OperatorOutcome = dict[str, Any]
Steps = Generator[Command | int, OperatorOutcome]
"""Yields commands and pauses in microseconds. It is sent each answer, or {} if the command was given up."""


class OperatorTask:
    """One operator's work.

    Args:
        node: the operator's node in the network.
        steps: the commands to run.
        servers: returns the current addresses of the members.
        check_answer: is called with the name, the arguments and the final answer of each request.

    """

    def __init__(
        self,
        kernel: Kernel,
        network: Network,
        node: int,
        name: str,
        steps: Steps,
        servers: Callable[[], Iterable[str]],
        rng: random.Random,
        check_answer: Callable[[str, tuple[Any, ...], dict[str, Any]], None],
    ) -> None:
        self.name = name
        self.over = False
        self.said = ""
        """The last answer, for a failure message."""
        self._kernel = kernel
        self._rng = rng
        self._steps = steps
        self._look_up = servers
        self._servers = [*servers()]
        self._in_vain = 0
        self._command: Command | None = None
        self._check_answer = check_answer
        self._arguments: tuple[Any, ...] = ()
        self._ticket: tuple[int, ...] | None = None
        self._turn = 0
        self._at = 0
        self._ends = False
        self._queries = Queries(kernel.fresh, lambda to, message: network.send(node, to, message, message.connection))
        network.attach(node, self._receive)
        kernel.at(0, self._go_on, None)

    def finish(self) -> None:
        """Start no new command, but complete the current one."""
        self._ends = True

    @property
    def removes(self) -> bool:
        """Whether it is currently asking for a removal."""
        return self._command is not None and self._command.verb == "remove"

    # --- from step to step

    def _go_on(self, outcome: OperatorOutcome | None) -> None:
        self._turn += 1
        self._command = None
        try:
            step = next(self._steps) if outcome is None else self._steps.send(outcome)
        except StopIteration:
            self.over = True
            return
        if self._ends:
            self._steps.close()
            self.over = True
        elif isinstance(step, int):
            self._kernel.at(step, self._go_on, {})
        else:
            self._command = step
            self._kernel.note(f"operator {self.name} {step.verb} {str(step.about())[:200]}")
            self._begin()
            if self._rng.random() < INTERRUPTED:
                self._kernel.at(int(self._rng.expovariate(1 / 400_000)), self._interrupt, step)

    def _begin(self) -> None:
        """Start the current command."""
        self._rng.shuffle(self._servers)
        self._at = 0
        self._ask()

    def _interrupt(self, command: Command) -> None:
        """Interrupt the command, and repeat it a little later through another replica."""
        if self._command is command:
            self._kernel.note(f"operator {self.name} is interrupted")
            self._kernel.seen["members: an operator was interrupted"] += 1
            self._turn += 1
            self._queries.disconnect()
            self._later(self._rng.randint(0, 1_500_000), self._begin)

    # --- one command

    def _later(self, delay_us: int, action: Callable[[], None]) -> None:
        turn = self._turn
        self._kernel.at(delay_us, lambda: self._turn == turn and action())  # type: ignore[arg-type, return-value, func-returns-value]

    def _ask(self) -> None:
        command = self._command
        assert command is not None
        self._turn += 1
        if command.pointless():
            self._queries.disconnect()
            self._kernel.seen["members: a command was given up"] += 1
            self._go_on({})
            return
        about = command.about()
        if about is None:
            self._later(AGAIN_US, self._ask)
            return
        server = self._servers[self._at % len(self._servers)]
        self._arguments = about
        if self._ticket is not None and QUERIES[command.query_name].repeat is Repeat.WITH_TICKET:
            about = (*about, self._ticket)
        self._queries.ask(server, command.query_name, about)
        self._later(ANSWER_US, self._next_server)

    def _next_server(self) -> None:
        self._queries.disconnect()
        self._at += 1
        self._turn += 1
        self._in_vain += 1
        if self._in_vain > IN_VAIN_MAX:
            self._in_vain = 0
            self._servers = [*self._look_up()]
            self._kernel.seen["members: an operator knew nobody any more"] += 1
        self._later(AGAIN_US // len(self._servers), self._ask)

    def _receive(self, source: int, message: ToClient | ConnectionEnded) -> None:
        if not self._queries.owns(message) or self._command is None:
            return
        answer = self._queries.heard(message)
        if answer is None:
            return
        if answer == ENDED:
            self._next_server()
            return
        if not isinstance(answer, dict):  # an order, which has no progress to report
            self._go_on({"value": answer})
            return
        if answer.get("done") or answer.get("refused"):
            self._check_answer(self._command.query_name, self._arguments, answer)
        self._ticket = answer.get("ticket", self._ticket)
        self.said = str(answer.get("say"))
        self._servers += [server for server in answer.get("servers", ()) if server not in self._servers]
        if answer.get("refused") or answer.get("done") or (self._command.once and not answer.get("elsewhere")):
            self._kernel.note(f"operator {self.name} hears: {self.said}")
            self._go_on(answer)
        elif answer.get("elsewhere"):
            self._next_server()
        else:
            self._turn += 1
            self._in_vain = 0
            self._later(AGAIN_US, self._ask)

    def __str__(self) -> str:
        verb = self._command.verb if self._command is not None else "nothing"
        return f"operator {self.name} is {'done' if self.over else f'asking for {verb}: {self.said}'}"
