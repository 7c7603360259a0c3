# SPDX-License-Identifier: Apache-2.0
"""A class that is named as the primitives are, and made-up modules that create its instances."""

import textwrap
import types

from dthreading._client.naming import names as naming
from dthreading.wire.messages import Lifetime


class Thing:
    """Gets its name in its constructor, as the primitives do."""

    _dthreading_kind = "Event"

    def __init__(self, *, name=None):
        if name is not None:
            named = naming.name_given(self, name)
        else:
            named = naming.name_for(self, "Thing")
        self.name, self.lifetime, self.warning = named[:3]


class Derived(Thing):
    def __init__(self, extra=None, **options):
        self.extra = extra
        super().__init__(**options)


def run_module(text, name="app.locks"):
    """Executes `text` as the module `name`, as an import does, and returns its globals."""
    module = types.ModuleType(name)
    vars(module).update(Thing=Thing, Derived=Derived)
    exec(compile(textwrap.dedent(text), f"/app/{name}.py", "exec"), vars(module))
    return vars(module)


def is_private(thing):
    return thing.lifetime is Lifetime.PRIVATE
