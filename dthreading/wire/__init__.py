# SPDX-License-Identifier: Apache-2.0
"""The formats that clients and replicas share: messages, framing, limits, and items as bytes.

The connection:

- `messages` defines the messages, and `codec` encodes, checks and frames them.
- `limits` has the limits that both sides enforce, and `versions` the versions of the replicated state machine.
- `identifiers` has the formats of groups' ids and of attachments' ids.
- `refusal_texts` has the templates from which replicas make certain refusals, and by which clients read them.
- `sockets` has the details of Unix and TCP sockets, and `auth` authenticates and encrypts a connection.

The items of queues and the values of containers:

- `values` encodes an item. It uses `pickles` for all but plain data, `raised` for exceptions, and `cloudpickled` in the
  workers of frameworks such as Dask.
- `priorities` translates an item into the key by which a PriorityQueue orders it.
- `sizes` measures a value before it is encoded.

Particular subjects:

- `kinds` has the formats of the calls to queues, containers and other objects.
- `classes` has the formats of users' replicated classes.
- `admin` has the queries of operators and their answers.
- `shared_memory` and `call_log` describe the files that the embedded replica shares with its clients.
"""
