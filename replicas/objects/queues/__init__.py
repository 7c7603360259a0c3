# SPDX-License-Identifier: Apache-2.0
"""The queues on the replicas: their items, deliveries, delays and failures.

Begin with `simple_queue.py`, which shows how an item travels through a queue, and then read `queue.py`.

- `simple_queue.py`: `SimpleQueue`, the base of all queues; the return of delivered items; the rows of a snapshot.
- `queue.py`: `Queue`, `LifoQueue` and `PriorityQueue`, which add tasks, options, jobs and transactions.
- `contents.py`: the state that all parts of a queue share, and its bytes for the quotas.
- `putters.py` and `getters.py`: how items enter and leave, at once or after a wait.
- `deliveries.py`: the items that workers have.
- `entries.py`, `stores.py` and `sorted_store.py`: how items are stored in FIFO, LIFO or priority order.
- `labels.py`: the ids and lanes of items.
- `failed_items.py`: the second queue, for the items that keep failing.
- `jobs.py` and `results.py`: the status of an item with an id, stopping it, and its result.
- `several_queues.py`: one get that waits at several queues.
- `ownership.py`: keeps overlapping runs of a script from sharing an unnamed queue by accident.
- `call_logs.py`: applies the calls that local clients have made in a shared file.
"""
