# SPDX-License-Identifier: Apache-2.0
"""A number that goes up and down by one."""


class Counter:
    def __init__(self, value: int = 0) -> None:
        self.value = value

    def increment(self) -> None:
        self.value += 1

    def decrement(self) -> None:
        self.value -= 1

    def getvalue(self) -> int:
        return self.value

    def __str__(self) -> str:
        return f"The counter value is {self.value}"
