# SPDX-License-Identifier: Apache-2.0
"""Chooses and orders the crash states to try at one point of a run. crash_model.py computes their contents.

Untorn states keep each sector atomic, as storage requires of a disk. They are all subsets of the operations if
there are few; otherwise those that lose or keep up to two, all that lose a suffix, and a random sample. Then, for
each write, every subset of its sectors (up to eight; otherwise every cut, every hole, and a sample). Torn states
have a sector cut at a byte or filled with other data. For those, storage may report damage but must never lose
data silently.
"""

import itertools
import random
from collections.abc import Iterator
from typing import Final, NamedTuple

from tests.replicas.storage.crashes.crash_model import Atom, Damage, Unsynced
from tests.replicas.storage.crashes.recorder import Files

__all__ = ["FEW", "THOROUGH", "CrashState", "Limits", "listing", "torn", "untorn"]


class Limits(NamedTuple):
    """Every subset is tried up to this many unsynced operations or sectors of a write. Beyond that, a
    sample is drawn.
    """

    operations: int
    sectors: int
    sample: int


THOROUGH: Final = Limits(8, 8, 48)
FEW: Final = Limits(3, 3, 3)
"""Lower limits for crashes during recovery, which are tried for very many states."""

FILLS: Final = ("garbage", "ones", "zeros", "garbage in its second half", "garbage in its first half")


class CrashState(NamedTuple):
    """A directory after a crash. `masks` says which unsynced pieces survived, and `damage` is set if a
    sector is torn.
    """

    masks: tuple[int, ...]
    damage: Damage | None
    files: Files


def untorn(unsynced: Unsynced, rng: random.Random, limits: Limits | None = None) -> Iterator[CrashState]:
    """Yields each set of surviving pieces once. Sets of whole operations come first, since most bugs show there."""
    atoms, limits = unsynced.atoms, limits or THOROUGH
    seen: set[tuple[int, ...]] = set()
    parts = _of_operations(atoms, rng, limits), _of_sectors(atoms, rng, limits), _mixed(atoms, rng, limits)
    for masks in itertools.chain(*parts):
        if masks not in seen:
            seen.add(masks)
            yield CrashState(masks, None, unsynced.after(masks))


def torn(
    unsynced: Unsynced, rng: random.Random, cuts_share: float, fills_share: float
) -> Iterator[tuple[int, CrashState]]:
    """Tears each sector of each unsynced write: cuts it at a byte, or fills it with other data. The arguments give the
    fractions of cuts and fills to try. Each state is yielded with a number that does not depend on them.
    """
    atoms = unsynced.atoms
    first = 0
    thinning = random.Random(rng.random())
    for position, atom in enumerate(atoms):
        if atom.op.kind != "write":
            continue
        for piece, (start, end) in enumerate(atom.pieces):
            written = atom.op.data[start - atom.op.offset : end - atom.op.offset]
            before = unsynced.contents.get(atom.op.inode, b"")[start:end].ljust(end - start, b"\0")
            contexts = list(_contexts(atoms, position, piece))
            fills, cuts = len(FILLS), 2 * (end - start - 1)
            tears = [
                *_few(thinning, range(fills), fills_share),
                *_few(thinning, range(fills, fills + cuts), cuts_share),
            ]
            for number in tears:
                data, what = _tear(number, written, before)
                if data in (written, before):
                    continue
                damage = Damage(position, piece, data, what)
                for context, masks in enumerate(contexts):
                    name = first + number * len(contexts) + context
                    yield name, CrashState(masks, damage, unsynced.after(masks, damage))
            first += (fills + cuts) * len(contexts)


def listing(unsynced: Unsynced, state: CrashState) -> list[str]:
    """One line for each unsynced operation, with what survived of it."""
    lines = []
    for position, (atom, mask) in enumerate(zip(unsynced.atoms, state.masks, strict=True)):
        if mask == 0:
            left = "lost"
        elif mask == atom.all:
            left = "kept"
        elif mask == atom.size_only:
            left = "only the size kept"
        else:
            left = "kept of its sectors: " + ", ".join(str(n) for n in range(len(atom.pieces)) if mask >> n & 1)
        if state.damage is not None and state.damage.atom == position:
            left += f"; sector {state.damage.piece} {state.damage.what}"
        lines.append(f"{atom.index:5}  {atom.op!s:52} {left}")
    return lines


# --- whole sectors ----------------------------------------------------------------------------------------------------


def _of_operations(atoms: list[Atom], rng: random.Random, limits: Limits) -> Iterator[tuple[int, ...]]:
    whole = tuple(atom.all for atom in atoms)
    nothing = (0,) * len(atoms)
    yield whole
    yield nothing
    for cut in range(len(atoms)):
        yield whole[:cut] + nothing[cut:]
    if len(atoms) <= limits.operations:
        for chosen in itertools.product((True, False), repeat=len(atoms)):
            yield tuple(mask if keep else 0 for mask, keep in zip(whole, chosen, strict=True))
        return
    for few in (1, 2) if limits is THOROUGH else (1,):
        for chosen in itertools.combinations(range(len(atoms)), few):
            yield tuple(0 if position in chosen else mask for position, mask in enumerate(whole))
            yield tuple(mask if position in chosen else 0 for position, mask in enumerate(whole))
    for _ in range(limits.sample):
        yield tuple(mask if rng.random() < 0.5 else 0 for mask in whole)


def _of_sectors(atoms: list[Atom], rng: random.Random, limits: Limits) -> Iterator[tuple[int, ...]]:
    """Parts of one write survive, with all other operations, those before it, those after it, or none."""
    whole = tuple(atom.all for atom in atoms)
    nothing = (0,) * len(atoms)
    for position, atom in enumerate(atoms):
        if atom.op.kind != "write":
            continue
        others = {
            (before, after)
            for before in (whole[:position], nothing[:position])
            for after in (whole[position + 1 :], nothing[position + 1 :])
        }
        for before, after in sorted(others, reverse=True):
            for mask in _masks(atom, rng, limits):
                yield (*before, mask, *after)


def _masks(atom: Atom, rng: random.Random, limits: Limits) -> Iterator[int]:
    count = len(atom.pieces)
    yield atom.size_only
    if count <= limits.sectors:
        yield from range(1, atom.all)
        return
    for cut in range(1, count):
        yield (1 << cut) - 1
        yield atom.all & ~((1 << cut) - 1)
    for hole in range(count):
        yield atom.all & ~(1 << hole)
        yield 1 << hole
    for _ in range(limits.sample):
        yield rng.getrandbits(count)


def _mixed(atoms: list[Atom], rng: random.Random, limits: Limits) -> Iterator[tuple[int, ...]]:
    """Parts of several writes survive."""
    if sum(atom.op.kind == "write" for atom in atoms) > 1:
        for _ in range(limits.sample):
            yield tuple(rng.choice((0, atom.all, rng.randint(0, atom.all), atom.size_only)) for atom in atoms)


# --- torn sectors -----------------------------------------------------------------------------------------------------


def _few(rng: random.Random, numbers: range, share: float) -> list[int]:
    return sorted(rng.sample(numbers, min(len(numbers), int(len(numbers) * share + rng.random()))))


def _tear(number: int, written: bytes, before: bytes) -> tuple[bytes, str]:
    length = len(written)
    garbage = random.Random(length).randbytes(length)
    if number >= len(FILLS):
        cut, backwards = divmod(number - len(FILLS), 2)
        cut += 1
        if backwards:
            return before[:cut] + written[cut:], f"was written from byte {cut} on"
        return written[:cut] + before[cut:], f"was written up to byte {cut}"
    match FILLS[number]:
        case "garbage":
            data = garbage
        case "ones":
            data = b"\xff" * length
        case "zeros":
            # Over older data these look like a sector that was never written: see corruption.py.
            data = before if before.strip(b"\0") else bytes(length)
        case "garbage in its second half":
            data = written[: length // 2] + garbage[length // 2 :]
        case _:
            data = garbage[: length // 2] + written[length // 2 :]
    return data, f"holds {FILLS[number]}"


def _contexts(atoms: list[Atom], position: int, piece: int) -> Iterator[tuple[int, ...]]:
    """Either everything else survives, or nothing after this sector does."""
    whole = tuple(atom.all for atom in atoms)
    yield whole
    earlier = (1 << (piece + 1)) - 1
    if earlier != atoms[position].all:
        yield (*whole[:position], earlier, *whole[position + 1 :])
    if position + 1 < len(atoms):
        yield (*whole[:position], earlier, *(0 for _ in whole[position + 1 :]))
