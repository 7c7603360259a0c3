# SPDX-License-Identifier: Apache-2.0
"""Bank accounts by number. Using one that is not open raises KeyError."""

from typing import Any


class Bank:
    def __init__(self) -> None:
        self.accounts: dict[Any, float] = {}

    def open(self, accntno: Any) -> bool:
        """Opens an account. Returns False if it was already open."""
        is_new = accntno not in self.accounts
        self.accounts.setdefault(accntno, 0.0)
        return is_new

    def close(self, accntno: Any) -> bool:
        del self.accounts[accntno]
        return True

    def deposit(self, accntno: Any, amount: float) -> float:
        """Returns the new balance."""
        self.accounts[accntno] += _checked(amount)
        return self.accounts[accntno]

    def debit(self, accntno: Any, amount: float) -> float:
        """Returns the new balance, or False if the funds are insufficient."""
        if _checked(amount) > self.accounts[accntno]:
            return False
        self.accounts[accntno] -= float(amount)
        return self.accounts[accntno]

    def balance(self, accntno: Any) -> float:
        return self.accounts[accntno]

    def __str__(self) -> str:
        return "\n".join(f"Account {number}: balance = ${balance:.2f}" for number, balance in self.accounts.items())


def _checked(amount: float) -> float:
    if not 0 <= float(amount) < float("inf"):
        raise ValueError(f"{amount} is no amount")
    return float(amount)
