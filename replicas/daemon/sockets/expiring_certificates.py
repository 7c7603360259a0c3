# SPDX-License-Identifier: Apache-2.0
"""Warns daily of programs' and operators' certificates that expire soon.

A connection outlives its certificate. So without a warning, the first sign would be the next failover, at which all
programs with that certificate lose their locks.

A replica sees only the certificate with which a connection began, and cannot tell whether its file was renewed since.
A *short-lived* certificate is renewed so often that most connections have an outdated one. So it causes a warning only
if a new connection presents it shortly before its end. Any other causes none once a later connection from the same host
has shown that it was renewed.
"""

import time
from typing import Final, NamedTuple

from dthreading.wire.auth.expiry import ENDS_SOON_S
from dthreading.wire.auth.keys import Validity
from replicas.daemon.process.log_output import log

__all__ = ["DAY_S", "CertificateUse", "ExpiringCertificates"]

DAY_S: Final = 86400.0

SHORT_LIVED_S: Final = 31 * DAY_S
"""A certificate that is valid for at most this long is usually not renewed before its last `ENDS_SOON_S`."""

OVERDUE_SHARE: Final = 0.1
"""With this share of a short-lived certificate's time left, its renewal has failed. Most are renewed at a third."""

CHECK_S: Final = 3600.0
"""How often all connections are visited, unless the warnings of one are about to begin."""


class CertificateUse(NamedTuple):
    """The certificate of one connection."""

    name: str
    validity: Validity
    address: str

    @property
    def owner(self) -> tuple[str, str]:
        """The certificate's name and the host. Connections that share both are assumed to read the same file."""
        host, _, _ = self.address.rpartition(":")
        return self.name, host


class ExpiringCertificates:
    """The certificates of the open connections. All times are Unix times."""

    def __init__(self) -> None:
        self._uses: dict[int, tuple[CertificateUse, float]] = {}
        """By the number of the connection, its certificate and when it began. Short-lived ones are left out."""
        self._newest: dict[tuple[str, str], Validity] = {}
        """The certificate that was issued last, for each `owner` in `_uses`."""
        self._warned_s: dict[str, float] = {}
        """When each warning of the last day was logged, by the certificate's name."""
        self._check_at_s = 0.0

    def add(self, connection: int, use: CertificateUse, now_s: float) -> None:
        """Notes a new connection, and warns at once if that is due, since it may close before the next check."""
        begins_s, ends_s = use.validity
        if ends_s - begins_s > SHORT_LIVED_S:
            self._uses[connection] = use, now_s
            self._newest[use.owner] = max(use.validity, self._newest.get(use.owner, use.validity))
            self._check_use(use, now_s)
        elif ends_s - now_s < OVERDUE_SHARE * (ends_s - begins_s):
            self._warn(use, now_s)

    def remove(self, connection: int) -> None:
        """Forgets a connection that has closed."""
        self._uses.pop(connection, None)

    def check(self, now_s: float) -> None:
        """Logs the warnings that are due. Most calls return at once."""
        if now_s < self._check_at_s:
            return
        self._check_at_s = now_s + CHECK_S
        self._warned_s = {name: at_s for name, at_s in self._warned_s.items() if now_s < at_s + DAY_S}
        self._newest = {use.owner: self._newest[use.owner] for use, _ in self._uses.values()}
        for use, connected_s in self._uses.values():
            was_renewed = self._newest[use.owner].begins_s > connected_s
            if not was_renewed:
                self._check_use(use, now_s)

    def _check_use(self, use: CertificateUse, now_s: float) -> None:
        warnings_begin_s = use.validity.ends_s - ENDS_SOON_S
        if now_s < warnings_begin_s:
            self._check_at_s = min(self._check_at_s, warnings_begin_s)
        elif now_s < use.validity.ends_s:
            self._warn(use, now_s)

    def _warn(self, use: CertificateUse, now_s: float) -> None:
        if use.name not in self._warned_s:
            self._warned_s[use.name] = now_s
            when = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(use.validity.ends_s))
            log.warning(
                "the certificate of %r, with which %s has connected, ends on %s: renew it, unless that was done since",
                use.name, use.address, when,
            )  # fmt: skip
