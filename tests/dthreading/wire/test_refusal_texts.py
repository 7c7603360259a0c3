# SPDX-License-Identifier: Apache-2.0
"""The templates of refusals make and read the messages that released replicas send, and released clients look for."""

import pytest

from dthreading.wire import refusal_texts
from dthreading.wire.refusal_texts import NOT_ATTACHED, TAKEN_BY_SESSION, Template

TEMPLATES = {name: value for name, value in vars(refusal_texts).items() if isinstance(value, Template)}

RELEASED = {
    "DELETED": "the object was deleted",
    "DELETED_DURING_WAIT": "Queue 'q' was deleted while the call waited for it",
    "FAILED_ITEMS_NAME": "'q.failed' in namespace 'n' cannot name both this Lock and the failed items of 'q'",
    "FILLED_BY_OTHERS": "total_bytes_max = 1 is reached. Other objects take all of that",
    "MISSING_PACKAGE": "its class needs the package numpy: ",
    "NOT_ATTACHED": "handle 3 is not attached in this session",
    "NO_OPERATION": "a Queue has no operation 'job_result'",
    "OTHER_LOCK": "Condition 'c' is over Lock 'l' of 'n', not this one",
    "OTHER_PARAMETERS": "Queue() takes maxsize",
    "PERMANENT": "Dict 'd' is permanent and has data, so it cannot be opened as temporary",
    "TAKEN_BY_SESSION": "what session 7 had taken went back when that was over",
    "TEMPORARY": (
        "Dict 'd' is temporary, so what this call stores would be lost when its run ends. To store it all the same,"
        " open it with temporary=True or a TemporaryName here too. For permanent data, use another name, or end all"
        " processes that use this one first"
    ),
    "UNKNOWN_CLASS": "the group does not know the class Cart",
    "UNKNOWN_OPERATION": "no object has an operation job_result() with 2 arguments",
    "VALUE_IN_USE": "the new limit takes effect when no process uses the old one",
}
"""A message of each template, as release 0.15.0 sends it."""


@pytest.mark.parametrize("name", TEMPLATES)
def test_released_message_is_read_and_made_again(name: str) -> None:
    """Both ends use the same templates, so no other test within one release would notice an edit."""
    fields = TEMPLATES[name].fields_in(RELEASED[name])
    assert fields is not None
    assert TEMPLATES[name].format(**fields) == RELEASED[name]


@pytest.mark.parametrize("name", TEMPLATES)
def test_message_matches_only_its_own_template(name: str) -> None:
    assert [other for other, template in TEMPLATES.items() if template.matches(RELEASED[name])] == [name]


def test_fields_are_read_from_an_exception() -> None:
    error = RuntimeError(TAKEN_BY_SESSION.format(session=7, outcome="taken went back"))
    assert TAKEN_BY_SESSION.fields_in(error) == {"session": "7", "outcome": "taken went back"}


def test_advice_may_follow_the_template_but_nothing_may_precede_it() -> None:
    message = NOT_ATTACHED.format(attachment_id=3)
    assert NOT_ATTACHED.fields_in(f"{message}: attach it") == {"attachment_id": "3"}
    assert NOT_ATTACHED.fields_in(f"the {message}") is None
