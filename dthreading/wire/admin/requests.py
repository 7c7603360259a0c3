# SPDX-License-Identifier: Apache-2.0
"""The answers to the requests "members.*" and "objects.*", which are repeated until they are done or refused."""

from typing import NotRequired, Required, TypedDict

__all__ = ["RequestAnswer", "ShownClass", "ShownMember"]


class ShownMember(TypedDict):
    """A member, or a learner that is to become one."""

    replica: int
    address: str
    role: str
    state: str
    replaces: NotRequired[int]
    """The id of the member whose place a learner takes."""


class ShownClass(TypedDict):
    """A user's class, with the number of its objects."""

    name: str
    version: int
    namespace: str
    objects: int
    serves: NotRequired[list[int]]
    """The earlier versions whose programs it serves."""
    kept: NotRequired[list[int]]
    """The versions whose replaced code is still needed, for those programs or for the state of an object."""


class RequestAnswer(TypedDict, total=False):
    """The progress of a request.

    The comments name the requests whose answers have each group of fields. The keys are part of the protocol.
    """

    done: Required[bool]
    say: Required[str]
    """A sentence that describes the progress or the refusal to the operator."""
    refused: bool
    """The request will not be carried out, and nothing was changed."""
    elsewhere: bool
    """This replica cannot answer for the group, but another may."""
    ticket: tuple[int, ...]
    """The last argument of the next request that takes one. It keeps a late copy of that from having an effect."""

    # "members.*"
    servers: list[str]
    leader: int

    # "members.list"
    cluster: str
    epoch: int
    """The number of the group's configuration, which grows when its members change."""
    chosen: int
    """The slot up to which the entries of the log are chosen."""
    members: list[ShownMember]

    # "members.join", which has `epoch` too
    begun: bool
    """The admission is under way, and needs no operator."""
    admission: bytes
    """The encoded `Admission`, which gives the new replica its id and the members' addresses."""
    removed: bool
    """The request is refused because the replica has been removed from the group."""

    # "objects.list"
    classes: list[ShownClass]

    # "objects.constants"
    names: list[str]
    """The constants that have other values in the group's class."""
