# SPDX-License-Identifier: Apache-2.0
"""Grants: the rights in a grant's text apply until it expires or is revoked, and an edited text is refused."""

import datetime as dt
import time

import pytest

from dthreading.errors import NotAllowed, NotAuthenticated, ProtocolError
from dthreading.wire.auth.grants import ENDS_SOON_S, Grant, key_of, moment_of
from dthreading.wire.auth.handshake import Binding, Connector, HandshakeAcceptor, refusal
from dthreading.wire.auth.keys import Key, Keys, read_keys
from dthreading.wire.auth.rights import Rights
from dthreading.wire.messages import BoundChallenge, ConnectorRole, Proof, Rejected

SECRET, OTHER = b"s" * 32, b"o" * 32
GROUP = Key.of(SECRET).group
SHOWN = Binding.to_certificate(b"the group's")
GRANT = Grant(GROUP, "7", "client", ("orders*",), "2027-01-01", SHOWN.text.removeprefix("tls "))
BEFORE, AFTER = (dt.datetime(year, 6, 1, tzinfo=dt.UTC).timestamp() for year in (2026, 2027))
DAY_S = 86_400


def key(grant: Grant, secret: bytes = SECRET) -> Key:
    """The key that is read from a file with this grant."""
    line = f"{grant} {key_of(str(grant), secret).hex()}"
    return read_keys(line.encode(), "x").first


def meet(
    known: Key,
    role: ConnectorRole = ConnectorRole.CLIENT,
    *,
    now_s: float = BEFORE,
    keys: Keys | None = None,
    binding: Binding = SHOWN,
) -> Rejected | HandshakeAcceptor:
    """Runs a handshake with that key. Returns the rejection, or the acceptor if it succeeds."""
    one = Connector(role, known, b"a" * 16)
    other = HandshakeAcceptor(keys or Keys.of(SECRET), b"b" * 16, binding, now_s=now_s)
    challenge = other.step(one.hello(binding))
    if isinstance(challenge, Rejected):
        return challenge
    assert isinstance(challenge, BoundChallenge)
    answer = other.step(one.answer_challenge(challenge))
    assert answer is None or isinstance(answer, Rejected)
    return answer or other


def test_grant_is_accepted_with_its_rights() -> None:
    accepted = meet(key(GRANT))
    assert isinstance(accepted, HandshakeAcceptor)
    assert accepted.grant == GRANT
    assert accepted.grant.rights == Rights("client", ("orders*",), "the grant 7")
    assert accepted.key == Key.of(SECRET), "the secret that it was made of"


def test_edited_grant_fails_authentication() -> None:
    line = f"{GRANT} {key_of(str(GRANT), SECRET).hex()}".replace("orders*", "*")
    with pytest.raises(NotAuthenticated):
        meet(read_keys(line.encode(), "x").first)
    # Nor does the acceptor believe one who goes on all the same.
    other = HandshakeAcceptor(Keys.of(SECRET), b"b" * 16, SHOWN, now_s=BEFORE)
    widened = read_keys(line.encode(), "x").first
    other.step(Connector(ConnectorRole.CLIENT, widened, b"a" * 16).hello(SHOWN))
    assert isinstance(other.step(Proof(b"x" * 32)), Rejected)


REFUSED = {
    "operator": (GRANT, {"role": ConnectorRole.ADMIN}, "role client, which may not look at the group or change it"),
    "member": (GRANT, {"role": ConnectorRole.REPLICA}, "role client, which may not be a member"),
    "operator as a member": (
        GRANT._replace(role="operator", namespaces=()),
        {"role": ConnectorRole.REPLICA},
        "not be a member",
    ),
    "ended": (GRANT, {"now_s": AFTER}, "has ended: it was good until 2027-01-01, and here it is 2027-"),
    "revoked": (GRANT, {"keys": Keys((Key.of(SECRET),), frozenset({"7"}))}, "was revoked"),
}


@pytest.mark.parametrize("what", REFUSED)
def test_use_outside_grant_is_rejected_with_reason(what: str) -> None:
    grant, circumstances, message = REFUSED[what]
    told = meet(key(grant), **circumstances)  # type: ignore[arg-type]
    assert isinstance(told, Rejected)
    assert message in told.reason
    assert isinstance(refusal(told, "one:7450"), NotAllowed)


def test_grant_from_other_secret_is_rejected() -> None:
    told = meet(key(GRANT._replace(group=Key.of(OTHER).group), OTHER))
    assert isinstance(told, Rejected)
    assert "another secret" in told.reason


def test_grant_holder_rejects_server_with_other_certificate() -> None:
    """Otherwise anybody with the same grant could pose as a replica."""
    with pytest.raises(NotAuthenticated, match="another certificate"):
        meet(key(GRANT), binding=Binding.to_certificate(b"somebody's"))


def test_grant_requires_encrypted_connection() -> None:
    claim = Connector(ConnectorRole.CLIENT, key(GRANT), b"a" * 16).hello(SHOWN)
    told = HandshakeAcceptor(Keys.of(SECRET), b"b" * 16, Binding.to_address(("127.0.0.1", 7450))).step(claim)
    assert isinstance(told, Rejected)


def test_grant_text_round_trips() -> None:
    for grant in (GRANT, Grant("g", "i", "operator"), GRANT._replace(namespaces=("/home/a b/x=y.py", "", "ä*"))):
        assert Grant.parse(str(grant)) == grant
        assert str(Grant.parse(str(grant))) == str(grant)


@pytest.mark.parametrize(
    "text",
    ["", "group=g", "group=g id=1 role=peer", "group=g id=1 role=client color=red", "group=g id=1 id=2 role=client",
     "group=g id=1 role=client until=tomorrow", "hello"],
)  # fmt: skip
def test_invalid_grant_text_raises_protocol_error(text: str) -> None:
    """An unknown field is an error too, since it may be a restriction that a newer version has added."""
    with pytest.raises(ProtocolError):
        Grant.parse(text)


@pytest.mark.skipif(not hasattr(time, "tzset"), reason="a process cannot change its time zone here")
@pytest.mark.parametrize("zone", ["WEST+12", "EAST-14"])
def test_expiry_is_in_utc_whatever_the_local_time_zone(zone: str) -> None:
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("TZ", zone)
            time.tzset()
            assert moment_of("1970-01-02") == moment_of("1970-01-02T02:00+02:00") == DAY_S
            rejected = meet(key(GRANT), now_s=AFTER)
            assert isinstance(rejected, Rejected)
            assert "here it is 2027-06-01T00:00 (UTC)" in rejected.reason
    finally:
        time.tzset()


def test_grant_ends_at_its_date_and_never_without_one() -> None:
    grant = GRANT._replace(until="1970-01-02")
    assert [grant.has_ended(now_s) for now_s in (DAY_S - 0.5, DAY_S, DAY_S + 1)] == [False, True, True]
    assert not GRANT._replace(until="").has_ended(AFTER)


@pytest.mark.parametrize(
    ("left_s", "is_due"), [(ENDS_SOON_S, False), (ENDS_SOON_S - 1, True), (1, True), (0, False), (-1, False)]
)
def test_notice_is_given_only_shortly_before_expiry(left_s: int, is_due: bool) -> None:
    now_s = moment_of(GRANT.until) - left_s
    assert GRANT.notice(now_s).startswith("the grant 7 ends on 2027-01-01 (UTC)") is is_due
    assert GRANT._replace(until="").notice(now_s) == ""


@pytest.mark.parametrize(
    "text", ["id=1 role=client", "group= id=1 role=client", "group=g role=client", "group=g id= role=client"]
)
def test_grant_needs_a_group_and_an_id_by_which_to_revoke_it(text: str) -> None:
    with pytest.raises(ProtocolError, match="names its group, its id"):
        Grant.parse(text)


@pytest.mark.parametrize("word", ["until", "namespace"])
def test_restriction_without_a_value_is_refused(word: str) -> None:
    """A bare `until` would otherwise make a grant that never expires."""
    with pytest.raises(ProtocolError, match=word):
        Grant.parse(f"group=g id=1 role=client {word}")


def test_group_and_key_are_those_of_earlier_releases() -> None:
    """Otherwise an upgrade would invalidate every grant. Release 0.13.0 gave these values."""
    derived = key_of("group=g id=7 role=client", SECRET)
    assert derived.hex() == "7efe8ecef752473519baa82164630fcc7363f145ba869b74186e421ea08b0b8f"
    assert GROUP == "2684c044afb70ec4"
