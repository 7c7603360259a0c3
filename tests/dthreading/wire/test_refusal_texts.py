# SPDX-License-Identifier: Apache-2.0
"""The phrases that released clients look for, and released replicas send."""

from dthreading.wire import refusal_texts

RELEASED = {
    "DELETED": "the object was deleted",
    "DELETED_DURING_WAIT": "was deleted while the call waited for it",
    "FAILED_ITEMS_NAME": "cannot name both",
    "MISSING_PACKAGE": "needs the package",
    "NOT_ATTACHED": "is not attached in this session",
    "OTHER_LOCK": "is over",
    "TAKEN_BY_SESSION": "what session",
    "UNKNOWN_CLASS": "does not know the class",
    "VALUE_IN_USE": "takes effect when no process uses the old one",
}


def test_released_phrases_are_unchanged() -> None:
    """Both ends use the same constants, so no test within one release would notice an edit."""
    assert {name: getattr(refusal_texts, name) for name in RELEASED} == RELEASED
