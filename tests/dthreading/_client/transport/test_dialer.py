# SPDX-License-Identifier: Apache-2.0
"""The dialer with made-up links: how long an attempt may take, and closing a dropped link."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from dthreading._client.discovery.endpoints import Finder
from dthreading._client.session.lease import State as SessionState
from dthreading._client.settings.config import Settings
from dthreading._client.transport.dialer import Dialer
from dthreading.wire.messages import Leader, Message, MoveOn, Welcome


def dialer_of(settings: Settings) -> Dialer:
    return Dialer(Finder(settings, lambda: 0.0, lambda: None), settings.lease)


def test_session_resumed_in_jeopardy_gets_time_for_keepalive(monkeypatch: pytest.MonkeyPatch) -> None:
    """Resuming may use up the whole attempt. If the link were dropped then, the session would stay in jeopardy."""
    dialer = dialer_of(Settings(servers=("127.0.0.1:1",), namespace="test", lease=6.0))
    monkeypatch.setattr(dialer, "_dial", lambda *_: None)
    session: Any = SimpleNamespace(
        id=1,
        ready=True,
        over=False,
        state=SessionState.JEOPARDY,
        disconnected=lambda: None,
        is_leaving=False,
        in_doubt=lambda _: False,
    )
    link: Any = SimpleNamespace(
        name="one",
        peer="one",
        broken=None,
        welcome=None,
        watched=False,
        unsent=b"",
        outbox=[],
        read=lambda **_: [],
        close=lambda **_: True,
    )
    dialer._dialing, dialer._timer.give_up_at = link, 100.0
    dialer._receive(link, session, lambda: 99.9, from_socket=True)
    for now, used in ((100.5, link), (101.0, None)):
        dialer.tick(session, now)
        assert dialer.link is used


class Download:
    """A session in jeopardy, on a link that was accepted at time 0 and has a timeout of one second."""

    def __init__(self, *, unsent: bytes) -> None:
        self.dialer = dialer_of(Settings(servers=("127.0.0.1:1",), namespace="test", lease=6.0))
        self.dialer._dial = lambda *_: None
        self.session: Any = SimpleNamespace(
            id=1, ready=True, over=False, state=SessionState.JEOPARDY, disconnected=lambda: None, is_leaving=False,
            in_doubt=lambda _: False,
        )  # fmt: skip
        self.link: Any = SimpleNamespace(
            name="one", broken=None, welcome=None, watched=False, unsent=unsent, close=lambda **_: True
        )
        self.dialer._on_accepted(self.link, self.session, 0.0)

    def receive(self, now: float, *messages: Message) -> None:
        """Without messages, a part of an answer arrives."""
        self.link.read = lambda **_: list(messages)
        self.dialer._receive(self.link, self.session, lambda: now, from_socket=True)

    def is_kept_at(self, now: float) -> bool:
        self.dialer.tick(self.session, now)
        return self.dialer.link is self.link


def test_link_in_jeopardy_is_kept_while_it_transfers_in_both_directions() -> None:
    download = Download(unsent=b"upload")
    download.receive(3.0)
    assert download.is_kept_at(3.5)
    assert download.dialer.next_at(download.session) == 4.0
    assert not download.is_kept_at(4.0)


def test_link_in_jeopardy_is_dropped_during_a_download_without_uploads() -> None:
    """Little has to be resent, so another replica is worth trying."""
    download = Download(unsent=b"")
    download.receive(3.0)
    assert not download.is_kept_at(3.0)


def test_link_in_jeopardy_is_dropped_during_transfers_if_its_replica_has_no_leader() -> None:
    download = Download(unsent=b"upload")
    download.receive(2.5)
    download.receive(2.75, Leader(""))
    download.receive(3.0)
    assert not download.is_kept_at(3.0)


@pytest.mark.parametrize("reconnects", [False, True])
def test_link_in_jeopardy_is_kept_during_transfers_once_there_is_a_leader_again(reconnects: bool) -> None:
    download = Download(unsent=b"upload")
    download.receive(1.0, Leader(""))
    if reconnects:
        download.dialer._on_accepted(download.link, download.session, 2.0)
    else:
        download.receive(2.0, Leader("127.0.0.1:1"))
    download.receive(3.0)
    assert download.is_kept_at(3.5)


@pytest.mark.parametrize(("leader", "is_kept"), [("127.0.0.1:1", True), ("", False)], ids=["leader", "none"])
def test_queued_keepalive_keeps_a_link_only_if_its_replica_has_a_leader(leader: str, is_kept: bool) -> None:
    """Each item that arrives during uploads queues another keepalive."""
    download = Download(unsent=b"upload")
    download.session.is_keepalive_queued = True
    download.session.is_keepalive_in_flight = True
    download.receive(1.0, Leader(leader))
    download.receive(2.25)
    download.dialer._note_upload(download.session, 3.0)
    assert download.is_kept_at(3.5) == is_kept


@pytest.mark.parametrize(
    ("downloaded_at", "is_in_flight"), [(1.5, True), (2.5, False)], ids=["download-is-over", "no-keepalive-written"]
)
def test_upload_keeps_its_link_during_an_election(downloaded_at: float, is_in_flight: bool) -> None:
    download = Download(unsent=b"upload")
    download.session.is_keepalive_queued = True
    download.session.is_keepalive_in_flight = is_in_flight
    download.receive(1.0, Leader(""))
    download.receive(downloaded_at)
    download.dialer._note_upload(download.session, 3.0)
    assert download.is_kept_at(3.5)


def test_dial_timeout_adapts_to_round_trip_time(secret_file: Path) -> None:
    """A short lease allows little time for an attempt, and resuming takes six round trips. Once the dialer knows the
    round trip time, its first attempt succeeds.
    """
    settings = Settings(servers=("192.0.2.1:7450",), namespace="test", lease=2.0, secret=secret_file)
    session: Any = SimpleNamespace(
        id=1, ready=False, over=False, state=SessionState.CONNECTED, disconnected=lambda: None
    )
    tries: list[float] = []
    now = 0.0

    def connect(*_: object) -> Any:
        tries.append(now)
        return SimpleNamespace(
            name="far", peer="far", broken=None, welcome=None, watched=True, unsent=b"", read=lambda **_: [],
            close=lambda **_: True, connecting=False,
        )  # fmt: skip

    dialer = Dialer(Finder(settings, lambda: 0.0, lambda: None), settings.lease, connect=connect)
    for most in (3, 1):
        while dialer.link is None:
            now += 0.01
            assert now < 60
            dialer.tick(session, now)
            session.ready = dialer._dialing is not None and now - tries[-1] >= 0.6
            if session.ready:
                dialer._receive(dialer._dialing, session, lambda: now, from_socket=True)
        assert len(tries) <= most
        tries.clear()
        dialer.drop(session, now, "cut", failed=False)


def attempts_s(secret: Path, count: int, **state: Any) -> list[float]:
    """How long the first attempts last among five replicas on other machines, whose links stay in that state."""
    settings = Settings(
        servers=tuple(f"192.0.2.{n}:7450" for n in range(1, 6)), namespace="test", lease=6.0, secret=secret
    )
    session: Any = SimpleNamespace(over=False, disconnected=lambda: None)
    link: Any = SimpleNamespace(name="far", broken=None, close=lambda: True, **state)
    dialer = Dialer(Finder(settings, lambda: 0.0, lambda: None), settings.lease, connect=lambda *_: link)
    spans, now = [], 0.0
    while len(spans) < count:
        dialer.tick(session, now)
        dialer._announced, began, now = session, now, dialer.next_at(session)
        if dialer.current is not None:
            spans.append(now - began)
    return spans


def test_time_to_connect_is_short_and_doubles_each_round(secret_file: Path) -> None:
    """So the one reachable replica is found within the lease, and a distant one in the end."""
    spans = attempts_s(secret_file, 25, connecting=True, watched=False, welcome=None)
    assert spans == pytest.approx([seconds for seconds in (1 / 6, 1 / 3, 2 / 3, 1, 1) for _ in range(5)])


def test_attempts_grow_only_after_a_round_if_replicas_welcome(secret_file: Path) -> None:
    """Two replicas that are cut off from the leader would otherwise take half of the lease."""
    spans = attempts_s(secret_file, 8, connecting=False, watched=True, welcome=Welcome("", 1, "", ()))
    assert spans == pytest.approx([1, 1, 1, 1, 1, 1, 2, 4])


def test_dropped_link_is_closed_once_its_writer_returns(monkeypatch: pytest.MonkeyPatch) -> None:
    """This also happens while the next link is healthy, since the dropped one uses a descriptor."""
    dialer = dialer_of(Settings(servers=("127.0.0.1:1",), namespace="test"))
    monkeypatch.setattr(dialer._route, "should_reconnect", lambda *_: False)
    session: Any = SimpleNamespace(over=False, is_leaving=False, in_doubt=lambda _: False, state=SessionState.CONNECTED)
    free = [False]
    stuck: Any = SimpleNamespace(close=lambda at_once: free[0] or at_once)
    dialer.link = SimpleNamespace(
        name="one", peer="one", broken=None, welcome=None, watched=False, unsent=b"", outbox=[]
    )  # type: ignore[assignment]
    dialer._dropped._unclosed.append((100.0, stuck))
    dialer.tick(session, 50.0)
    assert dialer._dropped._unclosed
    free[0] = True
    dialer.tick(session, 51.0)
    assert not dialer._dropped._unclosed


def test_dial_error_without_errno_keeps_its_message(secret_file: Path) -> None:
    def connect(*_: object) -> Any:
        raise OSError("sockets are forbidden")

    settings = Settings(servers=("127.0.0.1:1",), secret=secret_file)
    dialer = Dialer(Finder(settings, lambda: 0.0, lambda: None), settings.lease, connect=connect)
    session: Any = SimpleNamespace(over=False)
    dialer.tick(session, 0.0)
    assert str(dialer.last_error) == "connecting to 127.0.0.1:1 failed: OSError: sockets are forbidden"


def test_group_id_is_recorded_if_connection_ends_as_session_opens() -> None:
    """A replica that is stopping may send `Opened` and `MoveOn` together."""
    dialer = dialer_of(Settings(servers=("127.0.0.1:1",), namespace="test"))
    session: Any = SimpleNamespace(id=1, ready=True)
    link: Any = SimpleNamespace(
        name="one", broken=None, welcome=Welcome("ours", 1, "", ()), read=lambda **_: [MoveOn("it is stopping")]
    )
    dialer._dialing, dialer._announced = link, session
    dialer._receive(link, session, lambda: 0.0, from_socket=True)
    assert dialer.cluster == "ours"
    assert dialer.link is None
