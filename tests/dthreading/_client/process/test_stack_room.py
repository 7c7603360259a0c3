# SPDX-License-Identifier: Apache-2.0
"""The check for enough stack."""

import sys

import pytest

from dthreading._client.process.interpreter import check_stack_room


def test_check_stack_room_raises_without_enough_frames():
    check_stack_room()
    with pytest.raises(RecursionError):
        check_stack_room(sys.getrecursionlimit())
