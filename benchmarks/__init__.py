# SPDX-License-Identifier: Apache-2.0
"""Benchmarks of the performance claims: one small module per claim, on a shared harness.

    python -m benchmarks [--quick] [--strict] [--json FILE] [--svg DIR] [--peers results.json] [NAME ...]
    python -m benchmarks --base REV [--quick]

Linux only: they read /proc and pin processes to CPUs.

latency/   duration of calls and of a failover
load/      throughput, scale and behaviour under load
cost/      CPU, memory, disk and network use
features/  each feature beside what it replaces in the standard library
peers/     comparison with other lock services
harness/   core.py (options, groups, tables), procfs.py (process statistics), worker.py (a process with the real
           client), threaded_client.py and client_pool.py (multi-threaded clients of any revision),
           stepped_group.py and manual_clock.py (a group that does the same in each run), bytecode_counter.py,
           session_pool.py (thousands of sessions in one process), baselines.py (the machine's own latencies),
           cpu_placement.py (CPU pinning), targets.py (performance targets), compare_revision.py, svg.py (plots),
           submitter.py (a process with an executor or another pool),
           durable_redis.py and slow_sync.c (a Redis that syncs each write), heavy_clients.py (those of pressure),
           common_operations.py (the client of wide_area)
"""
