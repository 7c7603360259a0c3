# SPDX-License-Identifier: Apache-2.0
"""Runs Python on Linux as if on macOS: `python -m tests.system.laptops.portable -m pytest tests/system/laptops`.

It uses a temporary virtual environment whose interpreter loads `fake_platform` at every start. That also reaches the
embedded replica and its workers, which ignore PYTHONPATH.
"""

import os
import subprocess
import sys
import sysconfig
import tempfile
import venv
from pathlib import Path

FAKE_PLATFORM = Path(__file__).resolve().parents[1] / "processes/fake_platform"


def main() -> int:
    with tempfile.TemporaryDirectory() as folder:
        venv.create(folder, symlinks=True)
        (packages,) = Path(folder).glob("lib/*/site-packages")
        (packages / "fake_macos.py").symlink_to(FAKE_PLATFORM / "sitecustomize.py")
        ours = sysconfig.get_path("purelib")
        (packages / "portable.pth").write_text(f"import site; site.addsitedir({ours!r}); import fake_macos\n")
        os.environ["HYPOTHESIS_NO_PLUGINS"] = "1"  # that of trio needs epoll or kqueue
        return subprocess.call([f"{folder}/bin/python", *sys.argv[1:]])


if __name__ == "__main__":
    sys.exit(main())
