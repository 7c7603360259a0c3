# SPDX-License-Identifier: Apache-2.0
"""The business logic of the billing service. It knows nothing of queues.

SQLite stands in for your database, in the file that BILLING_DATABASE names. The payment gateway is imitated: the cards
"declined", "flaky", "slow" and "hanging" behave as they are called, and all others are accepted.
"""

import os
import sqlite3
import time
from contextlib import closing

SCHEMA = """
CREATE TABLE IF NOT EXISTS accounts (name TEXT PRIMARY KEY, balance INTEGER NOT NULL, fence INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS charges (id TEXT PRIMARY KEY, account TEXT NOT NULL, amount INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS closings (id TEXT PRIMARY KEY, total INTEGER NOT NULL);
"""


class Declined(Exception):
    """The gateway has refused the card, so no retry will help."""


class Superseded(Exception):
    """A later attempt has begun to work on the account, so this one must not write."""


def connect() -> closing[sqlite3.Connection]:
    database = sqlite3.connect(os.environ.get("BILLING_DATABASE", "billing.db"), timeout=60)
    database.executescript(SCHEMA)
    return closing(database)


def call_gateway(card: str, attempt: int) -> None:
    """A real gateway would also get the charge's id, by which it recognises a repeated request."""
    if card == "declined":
        raise Declined("card declined")
    if card == "flaky" and attempt == 1:
        raise ConnectionError("the gateway is down")
    time.sleep({"hanging": 3600, "slow": 2}.get(card, 0.05))


def charge(id: str, account: str, amount: int, card: str, *, attempt: int, fence: int) -> dict[str, int]:
    """Charges the card, and returns the account's new balance. It is safe to repeat, and safe for a paused worker."""
    with connect() as database:
        with database:  # records the fence together with the read, which shuts out all earlier attempts
            (balance,) = database.execute(
                "INSERT INTO accounts VALUES (?, 0, ?)"
                " ON CONFLICT DO UPDATE SET fence = max(fence, excluded.fence) RETURNING balance",
                [account, fence],
            ).fetchone()
        call_gateway(card, attempt)
        with database:
            if database.execute("INSERT OR IGNORE INTO charges VALUES (?, ?, ?)", [id, account, amount]).rowcount:
                balance += amount  # unless an earlier attempt has done so
            update = "UPDATE accounts SET balance = ? WHERE name = ? AND fence = ?"
            if not database.execute(update, [balance, account, fence]).rowcount:
                raise Superseded(account)
    return {"balance": balance}


def close_books(id: str) -> None:
    """Records the total of all balances, once for each id."""
    with connect() as database, database:
        database.execute("INSERT OR IGNORE INTO closings SELECT ?, coalesce(sum(balance), 0) FROM accounts", [id])
