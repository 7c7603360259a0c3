# SPDX-License-Identifier: Apache-2.0
"""When records are synced to Route 53, and how failures are retried. test_route53 covers the records themselves."""

import asyncio
from collections.abc import Callable
from typing import Any

import dns.name
import pytest

from replicas.dns import route53
from replicas.dns.route53 import Route53Sync
from replicas.dns.view import View
from replicas.dns.zone import Zone

ZONE = Zone(dns.name.from_text("locks.example.org"), {})
LED = View("1f2e", 1, (), leads=True)


@pytest.fixture
def kept(monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """The epochs that were written. An exception that a test puts into the list is raised first."""
    seen: list[Any] = []

    def sync(client: object, hosted: str, zone: Zone, view: View) -> int:
        assert (client, hosted, zone) == ("a client", "example.org", ZONE)
        if seen and isinstance(seen[0], Exception):
            raise seen.pop(0)
        seen.append(view.epoch)
        return 1

    monkeypatch.setattr(route53, "connect", lambda: "a client")
    monkeypatch.setattr(route53, "sync", sync)
    monkeypatch.setattr(route53, "INTERVAL_MIN_S", 0.001)
    return seen


def run(scenario: Callable[[Route53Sync], Any]) -> None:
    """Runs the scenario while the sync task runs."""

    async def both() -> None:
        records = Route53Sync("example.org")
        running = asyncio.ensure_future(records.run())
        async with asyncio.timeout(30):
            await scenario(records)
        running.cancel()

    asyncio.run(both())


async def until(condition: Callable[[], object]) -> None:
    while not condition():  # noqa: ASYNC110 - what another thread does sets no event of this loop
        await asyncio.sleep(0.001)


def test_only_leader_syncs_and_once_per_change(kept: list[Any]) -> None:
    async def scenario(records: Route53Sync) -> None:
        records.update(ZONE, LED._replace(leads=False))
        records.update(ZONE, LED)
        await until(lambda: kept == [1])
        for _ in range(3):
            records.update(ZONE, LED)
        records.update(ZONE, LED._replace(epoch=2, leads=False))
        records.update(ZONE, LED._replace(epoch=3))
        await until(lambda: kept == [1, 3])

    run(scenario)


def test_failed_sync_is_logged_and_retried_with_backoff(kept: list[Any], caplog: pytest.LogCaptureFixture) -> None:
    kept += [route53.ZoneConflict("somebody has that name"), OSError("nobody is there")]

    async def scenario(records: Route53Sync) -> None:
        records.update(ZONE, LED)
        await until(lambda: kept == [1])

    run(scenario)
    said = [record.getMessage() for record in caplog.records]
    assert said[0] == "the records in Route 53 cannot be synced: somebody has that name; retrying in 0.002 s"
    assert said[1] == "the records in Route 53 cannot be synced: nobody is there; retrying in 0.004 s"


def test_sync_reconnects_to_pick_up_late_credentials(kept: list[Any], monkeypatch: pytest.MonkeyPatch) -> None:
    """A boto3 client looks for credentials only once, when it is made."""
    clients = iter(("one without credentials", "a client"))
    monkeypatch.setattr(route53, "connect", lambda: next(clients))

    async def scenario(records: Route53Sync) -> None:
        records.update(ZONE, LED)
        await until(lambda: kept == [1])

    run(scenario)
