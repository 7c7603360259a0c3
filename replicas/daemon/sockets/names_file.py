# SPDX-License-Identifier: Apache-2.0
"""The file of names (`--tls-names`), which gives certificates their rights. It has a line for each name or pattern:

    name=orders-*.example.org role=client namespace=orders*
    name=replica-*.example.org role=peer

The first line that matches a certificate's common name counts. A certificate that matches none is refused.

Quotes and commas are part of a value, although the line was probably meant for the bare names between them. Dropping
them would grant new rights, and refusing the file would stop a running group. So such a line causes a warning, grants
nothing to the bare names, and limits what a later, wider pattern gives to them.
"""

import re
from typing import Final, NamedTuple
from urllib.parse import unquote

from dthreading.errors import NotAuthenticated
from dthreading.wire.auth.rights import ROLES, Rights, common_patterns, covers
from replicas.daemon.process.log_output import log

__all__ = ["NamesFile"]

_QUOTES: Final = "\"'`\u201c\u201d\u2018\u2019"
"""Plain quotes, and the typographic ones of a line that was copied from a document."""

_APOSTROPHES: Final = ("'", "\u2019")
"""One of these belongs to a name, as in `Jones'`, unless the value has another quote."""

_SEPARATOR: Final = re.compile(r",(?!%20)")
"""A comma between values. One before an encoded space belongs to a name, as in `Acme,%20Inc.`."""


class _NameRule(NamedTuple):
    """One line of the file of names: the rights of certificates whose common name matches the pattern."""

    number: int
    pattern: str
    rights: Rights
    bare_patterns: tuple[str, ...]
    """The patterns between the quotes and commas of `pattern`; empty if it has none."""
    bare_namespaces: tuple[str, ...]
    """The same for the namespaces of `rights`."""

    def limits(self, name: str, later_pattern: str) -> bool:
        """Whether this line was meant for the name, and the later pattern that matches it is wider."""
        return any(
            covers(bare, name) and covers(later_pattern, bare) and later_pattern != bare for bare in self.bare_patterns
        )

    def limit(self, later: _NameRule) -> Rights:
        """The part of a later line's rights that this line was meant to allow."""
        granted = later.rights
        role = min(granted.role, self.rights.role, key=lambda role: len(ROLES[role]))
        meant = self.rights.namespaces + self.bare_namespaces
        if not granted.namespaces or not meant:  # no namespaces means all
            return Rights(role, granted.namespaces or meant)
        common = common_patterns(meant, granted.namespaces)
        if common:
            return Rights(role, common)
        return Rights(
            role="",
            why_no_role=f"has no namespace that both line {self.number} and line {later.number} allow in the replica's"
            f" file of names (--tls-names): remove the quotes or commas from line {self.number}",
        )


class NamesFile(NamedTuple):
    """The parsed file of names."""

    lines: tuple[_NameRule, ...]

    @classmethod
    def parse(cls, text: str, path: str) -> NamesFile:
        """Parses the file's text, and logs a warning for each value with quotes or commas. `path` is for messages.

        Raises:
            NotAuthenticated: a line is invalid; the message has its number.

        """
        lines = []
        for number, line in enumerate(text.splitlines(), 1):
            content, _, _comment = line.partition("#")
            if words := content.split():
                lines.append(_parse_line(words, path, number))
        return cls(tuple(lines))

    def rights(self, name: str) -> Rights:
        """The rights of the certificate with this common name. If no line matches, it has no role and is refused."""
        whose = f"the certificate of {name!r}"
        for index, line in enumerate(self.lines):
            if covers(line.pattern, name):
                limiting = next((rule for rule in self.lines[:index] if rule.limits(name, line.pattern)), None)
                rights = line.rights if limiting is None else limiting.limit(line)
                return rights._replace(whose=whose)
        return Rights(role="", whose=whose)


def _parse_line(words: list[str], path: str, number: int) -> _NameRule:
    """Parses a line with one `name=`, one `role=` and any number of `namespace=`. Values are percent-encoded."""
    location = f"{path}, line {number}"
    fields: dict[str, list[str]] = {"name": [], "role": [], "namespace": []}
    for word in words:
        key, equals, value = word.partition("=")
        if not equals or key.lower() not in fields:
            raise NotAuthenticated(f"{location}: {word!r} is none of name=, role= and namespace=")
        fields[key.lower()].append(value)
    roles = [unquote(role).lower() for role in fields["role"]]
    if len(fields["name"]) != 1 or len(roles) != 1 or roles[0] not in ROLES:
        raise NotAuthenticated(
            f"{location}: write name=..., and role= client, operator or peer, without quotes or commas"
        )
    for key in ("name", "namespace"):
        for value in fields[key]:
            _warn_of_punctuation(location, key, value)
    (name,), namespaces = fields["name"], fields["namespace"]
    return _NameRule(
        number=number,
        pattern=unquote(name),
        rights=Rights(roles[0], tuple(map(unquote, namespaces))),
        bare_patterns=tuple(map(unquote, _bare_values(name))),
        bare_namespaces=tuple(unquote(bare) for namespace in namespaces for bare in _bare_values(namespace)),
    )


def _bare_values(value: str) -> list[str]:
    """The values between the quotes and commas, still encoded; none if `value` has neither."""
    quotes = "".join(character for character in value if character in _QUOTES)
    parts = _SEPARATOR.split(value)
    if quotes not in _APOSTROPHES:
        parts = [part.strip(_QUOTES) for part in parts]
    if parts == [value]:
        return []
    return [part for part in parts if part] or [""]


def _warn_of_punctuation(location: str, key: str, value: str) -> None:
    if bare_values := _bare_values(value):
        separator = " on one line, and on another " if key == "name" else " "
        cure = separator.join(f"{key}={bare}" for bare in bare_values)
        log.warning(
            "%s: the quotes or commas in %s=%s are part of the %s: write %s; to keep them, percent-encode them",
            location, key, value, key, cure,
        )  # fmt: skip
