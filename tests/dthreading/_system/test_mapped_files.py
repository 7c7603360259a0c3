# SPDX-License-Identifier: Apache-2.0
"""A mapped file shows later writes, and keeps no descriptor."""

import os
from pathlib import Path

from dthreading._system.files import map_file


def test_mapping_shows_later_writes_and_ends_with_its_view(tmp_path):
    path = tmp_path / "counts"
    path.write_bytes(b"before")
    view = map_file(bytes(path), 6)
    with path.open("r+b") as file:
        file.write(b"behind")
    assert (bytes(view), view.readonly) == (b"behind", True)
    assert str(path) not in map(os.path.realpath, Path("/proc/self/fd").iterdir())
    del view
    assert str(path) not in Path("/proc/self/maps").read_text(encoding="utf-8")
