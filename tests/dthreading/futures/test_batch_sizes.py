# SPDX-License-Identifier: Apache-2.0
"""Which callables share a batch size."""

import json
import pickle
from functools import partial
from operator import itemgetter
from pathlib import Path

import pytest

from dthreading.futures._calls import name_of


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (partial(pow, 2), pow),
        (Path("a").read_text, Path("b").read_text),
        (partial(Path("a").read_text, "ascii"), Path.read_text),
        (itemgetter(0), itemgetter(1)),
    ],
)
def test_callables_that_run_same_code_have_same_name(first, second):
    assert name_of(first) == name_of(second)


def test_different_functions_have_different_names():
    functions = [
        json.dumps,
        pickle.dumps,
        int,
        str,
        partial(pow, 2),
        Path("a").read_text,
        Path("a").read_bytes,
        itemgetter(0),
    ]
    assert len(set(map(name_of, functions))) == len(functions)
