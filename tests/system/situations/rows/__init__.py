# SPDX-License-Identifier: Apache-2.0
"""The table of objects: every public class, with a use of each of its methods."""

from tests.system.situations.rows import containers, executors, followers, locks, queues, replicated, transactions
from tests.system.situations.table import Subject

ROWS = [
    *locks.ROWS,
    *queues.ROWS,
    *containers.ROWS,
    *transactions.ROWS,
    *replicated.ROWS,
    *followers.ROWS,
    *executors.ROWS,
]

SUBJECTS = {str(subject): subject for row in ROWS for subject in (Subject(row, True), Subject(row, False))}
