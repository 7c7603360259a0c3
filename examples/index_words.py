# SPDX-License-Identifier: Apache-2.0
"""Index the words of the standard library's largest modules, in index_words.sqlite in the current folder.

    python index_words.py            everything in this process: one producer thread, four worker threads
    python index_words.py produce    the producer alone; start four workers beside it
    python index_words.py work       one worker

A worker may be killed at any moment: what it wrote is kept by input file, so doing a file twice changes nothing, and a
file that it had taken is redone by another worker.
"""

import json
import queue
import re
import sqlite3
import sys
import sysconfig
import threading
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

LIBRARY = Path(sysconfig.get_path("stdlib"))
FILES = 48
DATABASE = Path("index_words.sqlite")
WORD = re.compile(r"[a-z]{4,}")
INITIALS = "abcdefghijklmnopqrstuvwxyz"
WORKERS = 4


@contextmanager
def transaction() -> Iterator[sqlite3.Connection]:
    """Open the database, and commit at the end. If another program is writing to it, wait for that."""
    with closing(sqlite3.connect(DATABASE, timeout=240)) as database, database:
        yield database


def prepare_counting() -> None:
    """Create an empty table for each file's word counts, split by the words' first letter."""
    with transaction() as database:
        database.execute("DROP TABLE IF EXISTS counts")
        database.execute("DROP TABLE IF EXISTS words")
        database.execute("CREATE TABLE counts (file, initial, words, PRIMARY KEY (file, initial)) WITHOUT ROWID")


def begin_merging() -> None:
    """Start the second phase with an empty table of words. This is the barrier's action."""
    with transaction() as database:
        database.execute("DROP TABLE IF EXISTS words")
        database.execute("CREATE TABLE words (word PRIMARY KEY, times, files) WITHOUT ROWID")
    merging.set()


tasks = queue.Queue(maxsize=8)
database_lock = threading.Lock()
open_files = threading.BoundedSemaphore(3)
between_phases = threading.Barrier(WORKERS + 1, action=begin_merging)
merging = threading.Event()
stop = threading.Event()


def library_files() -> list[str]:
    """Return the largest modules of the standard library, largest first."""
    paths = sorted(LIBRARY.glob("*.py"), key=lambda path: (-path.stat().st_size, path.name))
    return [path.name for path in paths[:FILES]]


def count_file(file: str) -> None:
    """Count the words of one file and store the counts."""
    with open_files:
        text = (LIBRARY / file).read_text(encoding="utf-8", errors="replace")
    by_initial: dict[str, Counter[str]] = {}
    for word, times in sorted(Counter(WORD.findall(text.lower())).items()):
        by_initial.setdefault(word[0], Counter())[word] = times
    rows = [(file, initial, json.dumps(words)) for initial, words in by_initial.items()]
    with database_lock, transaction() as database:
        database.executemany("INSERT OR REPLACE INTO counts VALUES (?, ?, ?)", rows)


def merge_initial(initial: str) -> None:
    """Add up, over all files, the words that begin with this letter."""
    times: Counter[str] = Counter()
    files: Counter[str] = Counter()
    with database_lock, transaction() as database:
        for (words,) in database.execute("SELECT words FROM counts WHERE initial = ?", initial):
            counts = json.loads(words)
            times.update(counts)
            files.update(counts.keys())
        rows = [(word, times[word], files[word]) for word in sorted(times)]
        database.executemany("INSERT OR REPLACE INTO words VALUES (?, ?, ?)", rows)


def put_all(kind: str, names: Iterable[str]) -> None:
    """Hand out one task for each name, and wait until all of them are done."""
    names = list(names)
    for done, name in enumerate(names):
        tasks.put((kind, name))
        if done % 8 == 0:
            print(f"{kind}: {done} of {len(names)} handed out", flush=True)
    tasks.join()
    print(f"{kind}: all {len(names)} done", flush=True)


def meet_the_workers() -> None:
    """Bring all workers to the barrier. If a worker dies there, the barrier breaks and this tries again."""
    while not merging.is_set():
        for _ in range(WORKERS):
            tasks.put(("meet", ""))
        with suppress(threading.BrokenBarrierError):
            between_phases.wait()
        tasks.join()
        if between_phases.broken:
            between_phases.reset()


def produce() -> None:
    """Hand out the work of both phases, then stop the workers."""
    try:
        prepare_counting()
        put_all("count", library_files())
        meet_the_workers()
        put_all("merge", INITIALS)
    finally:
        stop.set()


def work() -> None:
    """Do tasks until told to stop."""
    done: Counter[str] = Counter()
    while not stop.is_set():
        try:
            kind, name = tasks.get(timeout=0.1)
        except queue.Empty, ConnectionError:  # the second after a long outage of the replicas
            continue
        if kind == "count":
            count_file(name)
        elif kind == "merge":
            merge_initial(name)
        elif not merging.is_set():
            with suppress(threading.BrokenBarrierError):  # a worker died there; the producer will retry
                between_phases.wait()
        tasks.task_done()
        done[kind] += 1
    print(f"counted {done['count']} files, merged {done['merge']} letters", flush=True)


def main(role: str = "") -> None:
    """Run one role in this process, or all of them in threads."""
    if role == "produce":
        produce()
    elif role == "work":
        work()
    elif role == "":
        threads = [threading.Thread(target=produce), *(threading.Thread(target=work) for _ in range(WORKERS))]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    else:
        sys.exit(f"usage: {sys.argv[0]} [produce | work]")


if __name__ == "__main__":
    main(*sys.argv[1:])
