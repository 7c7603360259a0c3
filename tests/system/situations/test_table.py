# SPDX-License-Identifier: Apache-2.0
"""Every object in every situation: a test for each pair, such as `test_pair[interrupt-Lock-shared]`."""

from __future__ import annotations

import fnmatch

import pytest

from tests.system.situations.known_faults import KNOWN_FAULTS
from tests.system.situations.rows import SUBJECTS
from tests.system.situations.situations import SITUATIONS, Situation
from tests.system.situations.table import Subject


def pair(situation: Situation, subject: Subject):
    label = f"{situation.name}-{subject}"
    marks = [pytest.mark.skip(reason=reason)] if (reason := situation.why_not(subject)) else []
    for pattern, fault in KNOWN_FAULTS.items():
        if fnmatch.fnmatchcase(label, pattern):
            marks.append(pytest.mark.xfail(reason=fault, run=not fault.endswith("hangs")))
    return pytest.param(situation, subject, id=label, marks=marks)


@pytest.mark.parametrize(
    ("situation", "subject"), [pair(situation, subject) for situation in SITUATIONS for subject in SUBJECTS.values()]
)
def test_pair(situation: Situation, subject: Subject) -> None:
    if failures := situation.failures([subject])[str(subject)]:
        pytest.fail("\n".join(failures), pytrace=False)
