# SPDX-License-Identifier: Apache-2.0
"""The import paths of earlier releases lead to the present modules."""

import importlib
import pickle
import subprocess
import sys

import pytest

import dthreading
from dthreading._client.queues.inspection import FailedItem
from dthreading._moved import MOVED


@pytest.mark.parametrize("former", MOVED)
def test_former_path_is_alias_of_present_module(former: str) -> None:
    present = importlib.import_module(f".{MOVED[former]}", "dthreading._client")
    assert importlib.import_module(f"dthreading.{former}") is present
    assert present.__spec__.name == present.__name__


def test_former_modules_are_attributes_without_import() -> None:
    program = "import dthreading as d; assert d.primitives.locks.Lock is d.Lock and d.config.configure is d.configure"
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)


def test_unknown_module_in_former_package_is_not_found() -> None:
    with pytest.raises(ModuleNotFoundError):
        importlib.import_module("dthreading.primitives.unknown")
    assert not hasattr(dthreading.primitives, "unknown")


def test_private_name_warning_pickles_under_its_released_name() -> None:
    assert b"dthreading.primitives.complaints" in pickle.dumps(dthreading.PrivateNameWarning)


def test_failed_item_pickles_under_its_released_name() -> None:
    failed = FailedItem("job", "why", None, "worker")
    assert b"dthreading._client.primitives.queue_mending" in pickle.dumps(failed)
    assert pickle.loads(pickle.dumps(failed)) == failed
