# SPDX-License-Identifier: Apache-2.0
"""The messages of the refusals that a client has to tell apart, although they have the same error code.

For example, `LockLost` may mean that an operator has released the lock, or that a session has ended. In the second case
the client adds why that session has ended, so it needs the session's id. Each such message is defined once here, as a
`Template` with named fields. A replica fills the fields in, and a client reads them back:

    message = TAKEN_BY_SESSION.format(session=7, outcome="taken went back")
    TAKEN_BY_SESSION.fields_in(message)  # {"session": "7", "outcome": "taken went back"}

The fields travel inside the text, and not in the reply's `details`. Replicas and clients of release 0.15.0 know only
the text, so both sides would have to keep it anyway, and a second form would be a second way to say the same thing.

**The fixed words of a template must not change** while a supported release sends or reads them, or while a stored log
below FREE_TEXTS_SINCE can have them in its checksums. A replica may freely add advice after them.
"""

from typing import Final


class Template:
    """The beginning of a refusal's message, with fields in braces as for `str.format`."""

    def __init__(self, text: str) -> None:
        self.format = text.format
        """Returns the message, given each field as a keyword argument."""
        self._start, *pieces = text.replace("}", "{").split("{")
        self._words_after = dict(zip(pieces[::2], pieces[1::2], strict=True))  # by field, the fixed text after it

    def fields_in(self, refusal: str | Exception) -> dict[str, str] | None:
        """Returns the fields of a message that was made from this template, or None for any other message."""
        message = str(refusal)
        if not message.startswith(self._start):
            return None
        rest = message.removeprefix(self._start)
        fields = {}
        for name, words in self._words_after.items():
            if words not in rest:
                return None
            fields[name], _, rest = rest.partition(words) if words else (rest, "", "")  # a final field takes the rest
        return fields

    def matches(self, refusal: str | Exception) -> bool:
        """Returns whether the message was made from this template."""
        return self.fields_in(refusal) is not None


DELETED: Final = Template("the object was deleted")
"""An `ObjectGone` for a call of one object."""

DELETED_DURING_WAIT: Final = Template("{subject} was deleted while the call waited for it")
"""An `ObjectGone` for a call that has waited at several objects, which names the deleted one."""

TAKEN_BY_SESSION: Final = Template("what session {session} had {outcome}")
"""A `LockLost` for returning permits or tasks that a lost session had taken."""

VALUE_IN_USE: Final = Template("{subject} takes effect when no process uses the old one")
"""An `ObjectMismatch`: a running program relies on another value of an argument."""

OTHER_LOCK: Final = Template("Condition {name} is over {lock}, not this one")
"""An `ObjectMismatch`: a call has passed another lock than that of its condition."""

FAILED_ITEMS_NAME: Final = Template("{subject} cannot name both this {kind} and the failed items of {queue}")
"""An `ObjectMismatch`: the name of a queue's failed items belongs to an object of another kind."""

PERMANENT: Final = Template("{subject} is permanent and has data, so it cannot be opened as temporary")
"""An `ObjectMismatch` that refuses an attachment."""

TEMPORARY: Final = Template(
    "{subject} is temporary, so what this call stores would be lost when its run ends. To store it all the same, open"
    " it with temporary=True or a TemporaryName here too. For permanent data, use another name, or end all processes"
    " that use this one first"
)
"""An `ObjectMismatch` that refuses one change. Both replicas and their class workers send it."""

UNKNOWN_CLASS: Final = Template("the group does not know the class {name}")
"""A `ClassMismatch`: the group has no class of that name, as opposed to another version of it."""

MISSING_PACKAGE: Final = Template("{subject} needs the package {package}: ")
"""A `ClassMismatch`: the class worker cannot import a package that the class uses."""

NO_OPERATION: Final = Template("a {kind} has no operation {operation}")
"""A `TypeError`: this kind of object lacks the operation, at least at the group's machine version."""

UNKNOWN_OPERATION: Final = Template("no object has an operation {operation}() with {count} arguments")
"""A `TypeError`: the replica's release has no operation of that name at all."""

OTHER_PARAMETERS: Final = Template("{kind}() takes {parameters}")
"""A `TypeError`: the arguments of an object's constructor do not fit."""

NOT_ATTACHED: Final = Template("handle {attachment_id} is not attached in this session")
"""A `ProtocolError` for an attachment id that the group has not bound."""

FILLED_BY_OTHERS: Final = Template("{refusal}. Other objects take all of that")
"""A `LimitExceeded` that removing the entries of the called Dict would not cure."""

STORAGE_LIMITS: Final = (
    "queued_bytes_per_session_max", "queued_bytes_per_namespace_max", "total_bytes_max", "(ENTRIES_MAX)",
)  # fmt: skip
"""The names of the limits on what is stored. The message of a `LimitExceeded` has the name of its limit."""

MORE_CAPACITY: Final = (
    "give the smallest replica more memory or disk space, or a higher --total-mb-max if it has that option"
)
"""The advice for a group that is full."""
