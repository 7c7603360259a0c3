# SPDX-License-Identifier: Apache-2.0
"""Checks the DNS options: `domain`, `dns-listen` and `route53`."""

import importlib.util
from collections.abc import Mapping
from typing import Final, NamedTuple

from replicas.daemon.settings.address import Address, BadOptions

__all__ = ["DomainOptions", "domain_options"]

DNS_PORT: Final = 53


class DomainOptions(NamedTuple):
    """The DNS options."""

    domain: str
    listen: Address | None
    """Where this replica answers DNS queries; None if only Route 53 does."""
    route53: str
    """The name or id of the hosted zone in Amazon Route 53 that gets the records; "" if there is none."""


def domain_options(values: Mapping[str, str], members: tuple[Address, ...], listen: Address) -> DomainOptions | None:
    """Checks the DNS options, and returns them; None if they name no domain.

    Args:
        values: the options that were given, by key.
        members: the addresses of this replica and of those in `--cluster`.
        listen: the address that this replica binds. By default DNS is served on the same host.

    Raises:
        BadOptions: with the one sentence that says what to change.

    """
    route53 = values.get("route53", "")
    dns_listen = values.get("dns_listen")
    domain = values.get("domain")
    if route53 and not domain:
        if "." not in route53:
            raise BadOptions(
                f"--route53 {route53} is the id of a hosted zone: say with --domain which name in it is ours"
            )
        domain = route53
    if not domain:
        if dns_listen:
            raise BadOptions("--dns-listen answers questions for the name that --domain gives: it is missing")
        return None
    if importlib.util.find_spec("dns") is None:
        raise BadOptions("--domain needs one more package: pip install dnspython")
    if route53 and importlib.util.find_spec("boto3") is None:
        raise BadOptions("--route53 needs one more package: pip install boto3")
    domain = _normalize(domain)
    _check_members(members, domain)
    if dns_listen:
        return DomainOptions(domain, Address.parse(dns_listen), route53)
    if route53:  # Amazon answers the queries
        return DomainOptions(domain, None, route53)
    return DomainOptions(domain, Address(listen.host, DNS_PORT), route53)


def _check_members(members: tuple[Address, ...], domain: str) -> None:
    """Refuses members whose addresses cannot be published in the domain."""
    for member in members:
        if member.path:
            raise BadOptions(f"--domain tells others where the replicas are, and {member} is local to this machine")
        if f".{member.host}.".lower().endswith(f".{domain}."):
            raise BadOptions(
                f"{member} lies in --domain {domain}, for which the replicas answer themselves: nobody else would know"
                " its address; give an address, or a name of another domain"
            )


def _normalize(domain: str) -> str:
    """Validates the domain, and returns it in lower case without the final dot."""
    import dns.exception  # noqa: PLC0415 - only --domain needs it
    import dns.name  # noqa: PLC0415

    try:
        name = dns.name.from_text(domain)
        dns.name.Name([b"_dthreading", b"_tcp", *name.labels])  # raises if the SRV record's name is too long
    except (dns.exception.DNSException, UnicodeError) as error:
        raise BadOptions(f"--domain {domain!r} is not a DNS name: {error}") from None
    if name == dns.name.root or " " in domain:
        raise BadOptions(f"--domain {domain!r} is not a DNS name: write one as locks.example.org")
    return name.to_text(omit_final_dot=True).lower()
