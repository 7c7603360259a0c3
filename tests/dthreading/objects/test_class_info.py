# SPDX-License-Identifier: Apache-2.0
"""What a process computes about a replicated class."""

import numpy as np
import pytest

from dthreading.errors import LimitExceeded
from dthreading.objects.class_info import ClassInfo
from dthreading.wire.classes.program import BEGINNING_BYTES_MAX
from tests.replicas.classes.harness import module_of

TEXT = """
import numpy as np
from dthreading.objects.ready import RateLimiter

class Cart:
    def total(self): return 0

class Matrix:
    def make(self): return np.zeros(1)

class Early:
    def total(self): return later

class Limiter(RateLimiter):
    pass
"""


@pytest.fixture
def module(tmp_path):
    return module_of(TEXT, tmp_path)


def test_described_gives_name_arguments_version_and_digest(module):
    info = ClassInfo(module.Cart, 3)
    name, arguments, version, digest = info.attach_arguments((1,), {"tax": 7})
    assert (name, version, digest) == (f"{module.__name__}.Cart", 3, info.packed.program.digest)
    assert info.codec.loads(arguments) == [[1], {"tax": 7}]


def test_described_refuses_large_arguments(module):
    with pytest.raises(LimitExceeded, match=r"arguments of Cart\(\).*BEGINNING_BYTES_MAX"):
        ClassInfo(module.Cart, 1).attach_arguments((bytes(BEGINNING_BYTES_MAX),), {})


def test_packing_is_tried_again_once_name_is_defined(module):
    info = ClassInfo(module.Early, 1)
    with pytest.raises(TypeError, match="later"):
        info.attach_arguments((), {})
    module.later = 5
    assert info.packed is info.packed


@pytest.mark.parametrize(("name", "expected"), [("Cart", float), ("Matrix", np.float32)])
def test_numpy_scalar_keeps_type_only_if_class_uses_numpy(module, name, expected):
    codec = ClassInfo(getattr(module, name), 1).codec
    assert type(codec.loads(codec.dumps(np.float32(1)))) is expected


def test_released_digest_differs_only_for_subclass_of_changed_ready_class(module):
    cart, limiter = ClassInfo(module.Cart, 1), ClassInfo(module.Limiter, 1)
    assert cart.released_digest == cart.digest
    assert limiter.released_digest != limiter.digest
