# SPDX-License-Identifier: Apache-2.0
"""The options of `@replicated` are checked by clients and by replicas."""

import pytest

from dthreading.errors import ProtocolError
from dthreading.objects import replicated
from dthreading.wire.classes.program import ClassOptions, Origin, Program, version_prefix, without_version
from dthreading.wire.codec import pack


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"serves": 20}, ValueError),
        ({"serves": 0}, ValueError),
        ({"serves": range(1, 20)}, ValueError),
        ({"serves": "1"}, TypeError),
        ({"serves": True}, TypeError),
        ({"renamed": {"a.B": int}}, TypeError),
        ({"renamed": {"a.B": "c.B", "b.B": "c.B"}}, ValueError),
        ({"by_name": "yes"}, TypeError),
    ],
)
def test_invalid_option_is_refused_by_its_name(options, error):
    with pytest.raises(error, match=next(iter(options))):
        replicated(version=20, **options)


@pytest.mark.parametrize("fields", [((), (), None), (("1",), (), None), ((), (1,), None), ((), (), 1), (1, (), None)])
def test_program_with_invalid_options_is_not_decoded(fields):
    with pytest.raises(ProtocolError, match="no program"):
        Program.decode(pack(("a.B", (), Origin().encode(), fields)))


def test_first_name_follows_longest_whole_prefix():
    options = ClassOptions(renamed=(("old", "new"), ("models.Item", "new.Article")))
    names = ["new.Cart", "new.Article.Part", "new.Articles", "newer.Cart"]
    assert [*map(options.first_name, names)] == ["old.Cart", "models.Item.Part", "old.Articles", "newer.Cart"]


@pytest.mark.parametrize("name", ["add", ".2:total"])
def test_version_is_removed_from_name_of_method(name):
    assert without_version(name) == without_version(version_prefix(12) + name) == name
