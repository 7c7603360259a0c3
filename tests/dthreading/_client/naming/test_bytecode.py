# SPDX-License-Identifier: Apache-2.0
"""Where the result of a call goes, as it is read from the bytecode."""

import sys

import pytest

from dthreading._client.naming.bytecode import store_after


@pytest.mark.parametrize(
    ("text", "targets"),
    [
        ("a, b = M(), M()", "ab"),
        ("a, b, c = M(), 1, M(2, key=[3])", "ac"),
        ("a, b, c, d, e = M(), M(), str(1).strip(), M(), M()", "abde"),
        ("[a, b] = [M(), M()]", "ab"),
        ("a, (b, c) = M(), (M(), M())", "abc"),
        ("M.x, b = M(), M()", "-b"),
        ("class C:\n    a, b = M(), M()", "ab"),
        ("a, b = M(), str(M())", "a-"),
        ("a, b = M().__class__, M() == 1", "--"),
        ("a = M(), M()", "--"),
        ("a = M(M(), M())", "--a"),
        ("a = {1: M()}[1]", "-"),
        ("a, *b = M(), M()", "a-"),
        ("a, b = M(), None", "a"),
        ("a, b = M(), M or 2", "a"),
        ("a, b = M(), [n for n in 'xy' if n]", "a"),
        ("a, b = [M() for _ in 'xy']", "--"),
        ("a, b = {M(): 1, 2: M()}", "--"),
        ("a = [*M.__mro__, M()][-1]", "-"),
    ],
)
def test_store_after_tuple_assignment(text, targets):
    found = []

    class Made:
        def __init__(self, *_, **__):
            frame = sys._getframe(1)
            store = store_after(frame.f_code, frame.f_lasti)
            found.append(store.target if store else "-")

    exec(text, {"M": Made})
    assert "".join(found) == targets
