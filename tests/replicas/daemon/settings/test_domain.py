# SPDX-License-Identifier: Apache-2.0
"""The options `--domain`, `--dns-listen` and `--route53`."""

import pytest

from replicas.daemon.settings.address import Address, BadOptions
from replicas.daemon.settings.options import DomainOptions, parse


def test_dns_listen_defaults_to_replica_host() -> None:
    options = parse(["--listen", "127.0.0.2:7450", "--memory", "--domain", "Locks.Example.org."], {})
    assert options.dns is not None
    assert (options.dns.domain, str(options.dns.listen)) == ("locks.example.org", "127.0.0.2:53")
    assert parse(["--memory"], {}).dns is None


@pytest.mark.deep  # needs the `dev` extra
def test_route53_disables_name_server_unless_dns_listen_is_set() -> None:
    options = parse(["--memory", "--route53", "locks.example.org"], {})
    assert options.dns == DomainOptions("locks.example.org", None, "locks.example.org")
    options = parse(["--memory", "--route53", "Z0123", "--domain", "a.org", "--dns-listen", "127.0.0.1:5353"], {})
    assert options.dns == DomainOptions("a.org", Address("127.0.0.1", 5353), "Z0123")


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--dns-listen", "127.0.0.1:5353"], "but --domain is missing"),
        (["--route53", "Z0123"], "pass --domain with the group's name in that zone"),
        (["--domain", "a..b"], "is not a DNS name"),
        (["--domain", "."], "is not a DNS name"),
        (["--domain", "two words"], "is not a DNS name"),
        (["--domain", f"{'a' * 64}.org"], "is not a DNS name"),
        (["--domain", ".".join(["a" * 60] * 4)], "is not a DNS name"),
        (["--domain", "example.org", "--listen", "unix:/run/x"], "unix:/run/x is local to this machine"),
        (
            ["--domain", "example.org", "--advertise", "one.Example.org:7450"],
            "that name could not be resolved before they run",
        ),
        (["--domain", "example.org", "--dns-listen", "53"], "is not an address"),
    ],
)
def test_invalid_domain_options_are_refused(arguments: list[str], message: str) -> None:
    with pytest.raises(BadOptions, match=message):
        parse([*arguments, "--memory"], {})
