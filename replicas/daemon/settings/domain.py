# SPDX-License-Identifier: Apache-2.0
"""Checks the DNS options: `domain`, `dns-listen` and `route53`."""

from __future__ import annotations

import importlib.util
from typing import Any, Final, NamedTuple

from replicas.daemon.settings.address import Address, BadOptions

__all__ = ["DomainOptions", "domain_options"]

PORT: Final = 53


class DomainOptions(NamedTuple):
    """The DNS options."""

    domain: str
    listen: Address | None
    """Where DNS queries are answered; None: nowhere."""
    route53: str
    """The hosted zone of Amazon's that has the records, by name or id; "": none."""


def domain_options(values: dict[str, Any], members: tuple[Address, ...], listen: Address) -> DomainOptions | None:
    """The checked DNS options. `members`: this replica and those that the options name; `listen`: where it listens.

    Raises:
        BadOptions: with the one sentence that says what to change.

    """
    route53, dns_listen = values.get("route53") or "", values.get("dns_listen")
    domain = values.get("domain") or (route53 if "." in route53 else "")
    if route53 and not domain:
        raise BadOptions(f"--route53 {route53} is the id of a hosted zone: say with --domain which name in it is ours")
    if not domain:
        if dns_listen:
            raise BadOptions("--dns-listen answers questions for the name that --domain gives: it is missing")
        return None
    for module, option, package in (("dns", "--domain", "dnspython"), ("boto3", "--route53", "boto3")):
        if importlib.util.find_spec(module) is None and (route53 or module == "dns"):
            raise BadOptions(f"{option} needs one more package: pip install {package}")
    domain = _checked(domain)
    for member in members:
        if member.path:
            raise BadOptions(f"--domain tells others where the replicas are, and {member} is this machine's alone")
        if f".{member.host}.".lower().endswith(f".{domain}."):
            raise BadOptions(
                f"{member} lies in --domain {domain}, for which the replicas answer themselves: nobody else would know"
                " its address; give an address, or a name of another domain"
            )
    place = Address.parse(dns_listen) if dns_listen else None if route53 else Address(listen.host, PORT)
    return DomainOptions(domain, place, route53)


def _checked(domain: str) -> str:
    import dns.exception  # noqa: PLC0415 - only --domain needs it
    import dns.name  # noqa: PLC0415

    try:
        name = dns.name.from_text(domain)
        dns.name.Name([b"_dthreading", b"_tcp", *name.labels])
    except (dns.exception.DNSException, UnicodeError) as error:
        raise BadOptions(f"--domain {domain!r} is no DNS name: {error}") from None
    if len(name.labels) < 2 or " " in domain:
        raise BadOptions(f"--domain {domain!r} is no DNS name: write one as locks.example.org")
    return name.to_text(omit_final_dot=True).lower()
