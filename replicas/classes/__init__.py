# SPDX-License-Identifier: Apache-2.0
"""The worker: a process beside the leader in which the methods of users' classes run, once, as plain Python.

The leader sends an object's state and its calls to the worker. The worker runs a batch of calls, and reports their
answers and the change of the pickled state. Only that report goes into the log, so the other replicas run no user code.

The process:

- `worker_process` is the main loop with its I/O, and `worker_system` has the platform-specific parts.
- `worker_messages` defines the messages between the leader and the worker.
- `worker` gives the objects turns, and chooses the version of the class that runs each.

Loading a class and an object:

- `class_loader` turns a program into classes. `library` has the stand-ins that they get for some standard modules.
- `restoring` constructs or restores an instance, and `upgrades` reads state that an earlier version has written.

Running calls:

- `instance` runs each call atomically, and resumes the waiting ones. `methods` looks up their methods.
- `timers` says when `@at` methods are due, and `counts` keeps ready-made classes from repeating a number.
- `results` encodes the answers and collects a batch. `failures` has the exceptions that end a call.

Storing the state:

- `images` pickles the state with `state_pickler`, rolls it back, and finds what has changed.
- `tables` stores large dicts entry by entry, and `backlogs` uses that for the items of ready-made classes.
"""
