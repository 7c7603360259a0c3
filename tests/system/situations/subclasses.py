# SPDX-License-Identifier: Apache-2.0
"""A subclass of each replicated class. They are written out, since the group needs their source."""

from dthreading.objects import ready, replicated
from tests.system.situations.shelf import Shelf, Stock


@replicated
class DerivedShelf(Shelf):
    pass


@replicated
class DerivedStock(Stock):
    pass


@replicated
class DerivedBank(ready.Bank):
    pass


@replicated
class DerivedBinaryTree(ready.BinaryTree):
    pass


@replicated
class DerivedClaim(ready.Claim):
    pass


@replicated
class DerivedConfig(ready.Config):
    pass


@replicated
class DerivedCounter(ready.Counter):
    pass


@replicated
class DerivedElection(ready.Election):
    pass


@replicated
class DerivedJobManager(ready.JobManager):
    pass


@replicated
class DerivedLog(ready.Log):
    pass


@replicated
class DerivedMembers(ready.Members):
    pass


@replicated
class DerivedRateLimiter(ready.RateLimiter):
    pass


@replicated
class DerivedStack(ready.Stack):
    pass
