# SPDX-License-Identifier: Apache-2.0
"""The fuse that stops all I/O after the first failure."""

import errno
import os

import pytest

from replicas.storage.files import Fuse, NoCapacity, StorageError, StorageFailed, Unwritable


def test_os_error_fails_this_and_all_later_operations() -> None:
    fuse, error = Fuse("/data"), OSError(errno.EIO, "broken")
    with pytest.raises(StorageFailed, match=r"^a sync in /data failed: .* broken$") as raised, fuse.guarding("a sync"):
        raise error
    assert raised.value.__cause__ is error
    with pytest.raises(StorageFailed, match=r"^a sync in /data failed"), fuse.guarding("a write"):
        pytest.fail("the operation was started")


def test_other_exception_does_not_blow_fuse() -> None:
    fuse = Fuse("/data")
    with pytest.raises(KeyError), fuse.guarding("a sync"):
        raise KeyError
    assert fuse.reason is None


def test_check_reports_first_failure() -> None:
    fuse = Fuse("/data")
    assert [str(fuse.blow(reason)) for reason in ("first", "second")] == ["first", "second"]
    with pytest.raises(StorageFailed, match=r"^first$"):
        fuse.check()


@pytest.mark.parametrize(("code", "is_full"), [(errno.ENOSPC, True), (errno.EDQUOT, True), (errno.EIO, False)])
def test_only_full_disk_error_advises_making_room(code: int, is_full: bool) -> None:
    failure = Fuse("/data").blown_by("a write", OSError(code, os.strerror(code)))
    assert ("make room where /data is" in str(failure)) == is_full


@pytest.mark.parametrize(
    ("code", "optional", "expected"),
    [
        (errno.ENOSPC, True, NoCapacity),
        (errno.EFBIG, True, NoCapacity),
        (errno.ENOENT, True, Unwritable),
        (errno.EROFS, True, Unwritable),
        (errno.EIO, True, StorageFailed),
        (errno.ENOSPC, False, StorageFailed),
        (errno.ENOENT, False, StorageFailed),
    ],
)
def test_only_an_optional_write_without_room_or_directory_leaves_the_fuse_intact(
    code: int, optional: bool, expected: type[StorageError]
) -> None:
    fuse = Fuse("/data")
    with pytest.raises(StorageError) as raised, fuse.guarding("a write", optional=optional):
        raise OSError(code, os.strerror(code))
    assert raised.type is expected
    assert (fuse.reason is not None) == (expected is StorageFailed)
