# SPDX-License-Identifier: Apache-2.0
"""The proxy for client-side batching: the calls made while one batch is in flight form the next batch."""

import threading
from concurrent.futures import Future
from queue import SimpleQueue
from typing import Any

from concoord import asyncclientproxy, exception
from concoord.rendezvous import Call
from dthreading import OutcomeUnknown


class ClientProxy(asyncclientproxy.ClientProxy):
    """A proxy in which each call has its own result or error, as if it had been sent alone."""

    def __init__(self, bootstrap: str, timeout: float = 60, debug: bool = False, token: str | None = None) -> None:
        super().__init__(bootstrap, timeout, debug, token)
        self._unsent = SimpleQueue[tuple[Call, Future[Any]]]()
        threading.Thread(target=self._send_all, name="concoord", daemon=True).start()

    def finalize_batch(self) -> None:
        """Does nothing, since no call is held back."""

    def _submit(self, call: Call) -> Future[Any]:
        future = Future[Any]()
        future.set_running_or_notify_cancel()
        self._unsent.put((call, future))
        return future

    def _send_all(self) -> None:
        while True:
            batch = [self._unsent.get()]
            self._send(batch + [self._unsent.get() for _ in range(self._unsent.qsize())])

    def _send(self, batch: list[tuple[Call, Future[Any]]]) -> None:
        calls = [call for call, _ in batch]
        try:
            results = self._ask("batch", calls) if len(calls) > 1 else [self._ask("call", *calls)]
        except Exception as error:  # noqa: BLE001 - its caller gets it
            if len(batch) == 1 or isinstance(error, OutcomeUnknown | exception.ConnectionError):
                for _, future in batch:
                    future.set_exception(error)
            else:  # none of them took effect
                self._send(batch[: len(batch) // 2])
                self._send(batch[len(batch) // 2 :])
        else:
            for (_, future), result in zip(batch, results, strict=True):
                future.set_result(result)
