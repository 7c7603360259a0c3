# SPDX-License-Identifier: Apache-2.0
"""Every object in every situation: a test for each pair that applies, such as `test_pair[interrupt-Lock-shared]`."""

import fcntl
import functools
import json
import traceback

import pytest

from tests.system.situations.rows import SUBJECTS
from tests.system.situations.situations import SITUATIONS, Situation
from tests.system.situations.table import Subject


def pair(situation: Situation, subject: Subject):
    label = f"{situation.name}-{subject}"
    marks = [pytest.mark.skip(reason=reason)] if (reason := situation.why_skipped()) else []
    return pytest.param(situation, subject, id=label, marks=marks)


@pytest.fixture(scope="module")
def batch_failures(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory):
    """Runs a situation once for all its selected subjects, even if several workers of xdist ask for it."""
    folder = tmp_path_factory.getbasetemp()
    folder = folder.parent if hasattr(request.config, "workerinput") else folder
    selected = [item.callspec.params for item in request.session.items if getattr(item, "function", None) is test_pair]

    @functools.cache
    def failures(situation: Situation) -> dict[str, list[str]]:
        with (folder / f"{situation.name}.json").open("a+") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            file.seek(0)
            if text := file.read():
                return json.loads(text)
            subjects = [pair["subject"] for pair in selected if pair["situation"] is situation]
            try:
                found = situation.failures(subjects)
            except Exception:
                found = {str(subject): [traceback.format_exc()] for subject in subjects}
            json.dump(found, file)
            return found

    return failures


@pytest.mark.parametrize(
    ("situation", "subject"),
    [
        pair(situation, subject)
        for situation in SITUATIONS
        for subject in SUBJECTS.values()
        if not situation.why_not(subject)
    ],
)
def test_pair(situation: Situation, subject: Subject, batch_failures) -> None:
    found = batch_failures(situation) if situation.is_batch else situation.failures([subject])
    if failures := found[str(subject)]:
        pytest.fail("\n".join(failures), pytrace=False)
