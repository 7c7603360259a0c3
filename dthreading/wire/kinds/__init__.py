# SPDX-License-Identifier: Apache-2.0
"""The formats and rules of particular kinds of objects: batches, large items and containers.

- `containers`: the keys and batches of containers, and transactions.
- `primitives`: barriers, semaphores, elections, and the deletion of any object.
- `queue_items`: a queue's batches, large items, labels and jobs.
- `queue_rules`: a queue's options, its delays after failures, and the declarations of unnamed queues.
"""
