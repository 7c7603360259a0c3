# SPDX-License-Identifier: Apache-2.0
"""The versions of a class that is deployed under load. Each is registered with `renamed=`, as the first one."""

from typing import Any, NamedTuple

from dthreading.objects import reads, when


class Sale(NamedTuple):
    item: int
    price: int


class ReorderedSale(NamedTuple):
    price: int
    item: int


class Drawer:
    """What all versions have."""

    record: Any

    def __init__(self) -> None:
        self.sales: list[Any] = []

    def sell(self, item: int) -> int:
        self.sales.append(self.record(item=item, price=-item))
        return len(self.sales)

    @when(lambda self: len(self.sales) > 2)
    def refund(self) -> int:
        return int(self.sales.pop(0).price)

    @reads
    def sight(self) -> list[object]:
        return [[sale.item, sale.price] for sale in self.sales]


class Till(Drawer):
    record = Sale


class Reordered(Drawer):
    record = ReorderedSale


class Broken(Drawer):
    record = ReorderedSale

    def upgrade(self, old: int) -> None:
        self.sales.clear()
        raise LookupError(old)


class Taxed(Drawer):
    record = ReorderedSale

    def sell(self, item: int, tax: int = 7) -> int:
        return super().sell(item + tax)
