# SPDX-License-Identifier: Apache-2.0
"""Systematic search of the crash states and on-disk corruptions of recorded storage workloads.

recorder.py       a disk that records every operation
package_copy.py   copies of the storage package, scaled down for the search and optionally mutated
workload.py       the seeded workload, and the states allowed after a crash at each point
crash_model.py    what a power cut may leave of unsynced operations
states.py         which of those states are tried
oracle.py         what recovery may return for a state
search.py         the search, and the naming of states
replay.py         rebuilds and explains a state from its name
corruption.py     corruption of data at rest
disk_errors.py    EIO and ENOSPC at each operation
mutants.py        bugs that the searches must detect
"""
