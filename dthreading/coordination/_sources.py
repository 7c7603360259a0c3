# SPDX-License-Identifier: Apache-2.0
"""What can be followed, and the calls that wait for its next state, without I/O.

A *mark* identifies the state that a follower has last given, and is None before the first. It is never changed in
place, so the calls may be abandoned at any point.

For a method, the call waits until that has another result. For a `Dict` it waits for any change, and then reads the
entries that were written since. A loop's calls are tied to one session, so that it notices a loss, and starts afresh.
"""

# ruff: noqa: SLF001 - a proxy's members are private only to avoid users' names

from typing import Any, NamedTuple

from dthreading._client.containers import steps
from dthreading._client.containers.mappings import DictBase
from dthreading._client.containers.nested_values import parts
from dthreading._client.session.calls import READ, WAIT_EVENT
from dthreading.objects.class_proxy import Method, Shared
from dthreading.objects.ready import Config
from dthreading.objects.stubs import is_stub
from dthreading.wire.classes.following import CONFIG_VALUES, FOLLOW, NOTHING_SEEN, digest_of
from dthreading.wire.classes.instance_parts import is_immutable
from dthreading.wire.kinds.containers import identity_of

__all__ = ["Source", "source_of", "without_awaited"]


class _MethodSource(NamedTuple):
    """The results of a `@reads` method. `call` has its name and its arguments, as they are sent."""

    owner: Shared
    method: Method
    call: tuple[object, ...]

    def next_state(self, mark: bytes | None) -> steps.Steps[tuple[bytes, object]]:
        """Returns the next mark and state."""
        answer = yield steps.Step(FOLLOW, (*self.call, mark or NOTHING_SEEN), WAIT_EVENT)
        result = self.owner._shared_result(self.method.name, answer)
        if self.method.stands_for_default(result):
            result = self.method.kept_default
        return digest_of(answer), result


class _DictMark(NamedTuple):
    """A state of a Dict, with what the next one can reuse of it."""

    selection: steps.Selection
    keys: dict[int, Any]
    """The decoded keys, by serial."""
    shared: dict[Any, Any]
    """The state, with None in the place of each mutable value."""
    mutable: dict[Any, bytes]
    """The encoded mutable values. Each state gets its own copies, since the program may change them."""


class _DictSource(NamedTuple):
    """The entries of a Dict whose keys' identities begin with `prefix`."""

    owner: DictBase[Any, Any]
    prefix: bytes

    def next_state(self, mark: _DictMark | None) -> steps.Steps[tuple[_DictMark, object]]:
        """Returns the next mark and state."""
        former = mark or _DictMark(steps.Selection({}, version=0), {}, {}, {})
        known = former.selection
        latest, changed = yield from steps.refresh(self.prefix, known)
        while mark is not None and _contents(latest, changed) == _contents(known, changed):
            any_key, no_thread = None, 0
            yield steps.Step("changed", (any_key, latest.version, no_thread), WAIT_EVENT)
            latest, more = yield from steps.refresh(self.prefix, latest)
            changed = {serial for serial in changed | more if serial in known.rows or serial in latest.rows}
        return self._patched(former, latest, changed)

    def _patched(self, former: _DictMark, latest: steps.Selection, changed: set[int]) -> tuple[_DictMark, object]:
        """The mark and state of `latest`, which differs from the former one in the serials `changed`."""
        impl = self.owner._dthreading_impl
        keys, shared, mutable = former.keys.copy(), former.shared.copy(), former.mutable.copy()
        for serial in filter(former.keys.__contains__, changed):
            mutable.pop(keys[serial], None)
            if serial not in latest.rows:
                shared.pop(keys.pop(serial), None)
        written = sorted(filter(latest.rows.__contains__, changed))  # so that new entries keep their order
        added = [serial for serial in written if serial not in keys]
        keys.update(zip(added, impl.decode_keys([latest.rows[serial].key for serial in added]), strict=True))
        own = dict(zip(mutable, impl.decode_values(list(mutable.values())), strict=True))
        bodies = [latest.rows[serial].value for serial in written]
        for serial, body, value in zip(written, bodies, impl.decode_values(bodies), strict=True):
            key = keys[serial]
            if type(value) in parts.SCALARS or all(map(is_immutable, parts.children((value,)))):
                shared[key] = value
            else:
                shared[key], mutable[key], own[key] = None, body, value
        return _DictMark(latest, keys, shared, mutable), shared | own


def _contents(selection: steps.Selection, serials: set[int]) -> dict[bytes, bytes]:
    return {row.key: row.value for row in map(selection.rows.get, serials) if row is not None}


type Source = _MethodSource | _DictSource


def without_awaited(shared: object) -> Any:
    """The object inside `awaited(object)`. Anything else is returned as it is."""
    return getattr(shared, "__dict__", {}).get("_awaited", shared)


def source_of(subject: object, arguments: tuple[Any, ...], named: dict[str, Any]) -> Source:
    """Checks the arguments of `follow`."""
    subject = without_awaited(subject)
    if isinstance(subject, DictBase):
        prefix = _prefix_in(arguments, named)
        return _DictSource(subject, identity_of(subject._dthreading_impl.encode_key(prefix)) if prefix else b"")
    if isinstance(subject, Shared) and issubclass(type(subject), Config):
        return _Binder(subject)._shared_call(Method(CONFIG_VALUES, "look", READ), [_prefix_in(arguments, named)])
    owner, stub = _split_method(subject)
    if isinstance(owner, DictBase):
        raise TypeError("follow() takes a Dict itself, not one of its methods: write follow(d) or follow(d, prefix)")
    if not isinstance(owner, Shared) or not is_stub(stub):
        raise TypeError(
            "follow() takes a Dict, a Config, or a @reads method as in follow(election.leader), not"
            f" {type(subject).__name__!r}"
        )
    return stub(_Binder(owner), *arguments, **named)  # type: ignore[return-value]


def _prefix_in(arguments: tuple[object, ...], named: dict[str, object]) -> str:
    match (*arguments, *named.values()):
        case ():
            return ""
        case (str() as prefix,) if named.keys() <= {"prefix"}:
            return str.__str__(prefix)  # a plain string, also for a member of an enum
    raise TypeError('follow() of a Dict or Config takes only a string, the prefix, as in follow(config, "db/")')


def _split_method(method: object) -> tuple[object, object]:
    """The object and the function of a bound method, or of one that comes from `awaited`."""
    attributes = getattr(method, "__dict__", {})
    if "_owner" in attributes and "__wrapped__" not in attributes:  # a decorator may have copied the attributes
        return attributes["_owner"], attributes.get("_stub")
    return getattr(method, "__self__", None), getattr(method, "__func__", None)


class _Binder(NamedTuple):
    """Takes the place of `self` in a method's stub, which then returns a source instead of making its call."""

    owner: Shared

    def _shared_call(self, method: Method, values: list[object]) -> _MethodSource:
        if method.policy is not READ:
            name = f"{type(self.owner).__name__}.{method.name}()"
            raise TypeError(f"follow() takes only a method that has @reads and no guard, unlike {name}")
        arguments = self.owner._shared_arguments(method, values)
        self.owner._shared_known.check_call(method.operation, arguments)
        return _MethodSource(self.owner, method, arguments)
