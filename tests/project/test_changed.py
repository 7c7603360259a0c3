# SPDX-License-Identifier: Apache-2.0
"""Which tests `make test-changed` selects."""

import subprocess

import pytest

from tests import changed


@pytest.mark.parametrize(
    ("file", "selected", "left_out"),
    [
        ("replicas/paxos/core.py", "tests/replicas/paxos/test_catchup.py", "tests/replicas/machine"),
        ("replicas/paxos/new/removed.py", "tests/replicas/paxos/test_catchup.py", "tests/replicas/machine"),
        ("replicas/objects/base.py", "tests/replicas/objects/test_keepable.py", "tests/replicas/paxos"),
        ("dthreading/queue.py", "tests/dthreading/test_queue.py", "tests/dthreading/_client"),
        ("dthreading/queue.py", "tests/system/released/test_additions.py", "tests/replicas"),
        ("tests/replicas/machine/harness.py", "tests/replicas/machine/test_lifetimes.py", "tests/project"),
        ("tests/project/test_changed.py", "tests/project/test_changed.py", "tests/project/test_kinds.py"),
        ("docs/data.md", "tests/project/test_documents.py", "tests/dthreading"),
    ],
)
def test_change_selects_the_tests_of_its_folder(file, selected, left_out):
    tests = changed.selected_tests([file])
    assert selected in tests
    assert not [test for test in tests if test.startswith(left_out)]


def test_listed_paths_exist():
    listed = [*changed.FORGOTTEN_STEPS, *changed.NOT_MIRRORED, *changed.NOT_MIRRORED.values(), *changed.TOP_FOLDERS]
    assert [path for path in listed if not (changed.ROOT / path).exists()] == []


def test_change_includes_commits_edits_and_new_files(tmp_path):
    def git(*arguments):
        identity = ["-c", "user.name=test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false"]
        subprocess.run(["git", *identity, *arguments], cwd=tmp_path, check=True, capture_output=True)

    git("init", "--initial-branch=main")
    for name in "unchanged", "edited", "old name":
        (tmp_path / name).write_text(name)
    git("add", ".")
    git("commit", "--message=first")
    assert changed.changed_files(tmp_path) == []
    git("switch", "--create", "feature")
    git("mv", "old name", "new name")
    git("commit", "--message=second")
    for name in "edited", "untracked":
        (tmp_path / name).write_text("other")
    assert changed.changed_files(tmp_path) == ["edited", "new name", "old name", "untracked"]
    assert changed.changed_files(tmp_path, "HEAD") == ["edited", "untracked"]
