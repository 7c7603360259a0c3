# SPDX-License-Identifier: Apache-2.0
"""An `Election` whose state the model of users' classes can compare."""

from dthreading.objects import reads
from dthreading.objects.bundling.bundler import plain_class
from dthreading.objects.ready import Election

PlainElection = plain_class(Election)


class Office(PlainElection):
    @reads
    def sight(self):
        return [self._who, self.leader()]
