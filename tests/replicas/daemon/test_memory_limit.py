# SPDX-License-Identifier: Apache-2.0
"""Finding the memory limit in the files of control groups, and among the resource limits."""

from pathlib import Path

import pytest

from replicas.daemon.capacity import fitting_mb, killing_limit_mb, may_end_calls, memory_limit_mb, shared_mb

GIB = str(1 << 30)


def write_files(root: Path, own: str, files: dict[str, str]) -> None:
    contents = {"proc/self/cgroup": own} | {f"sys/fs/cgroup/{name}": text for name, text in files.items()}
    for name, text in contents.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text + "\n")


@pytest.mark.parametrize(
    ("own", "files", "expected"),
    [
        ("0::/", {"memory.max": GIB}, 1024),
        ("0::/", {"memory.max": "max"}, None),
        ("0::/a/b", {"a/b/memory.max": "max", "a/memory.max": GIB}, 1024),
        ("0::/a/b", {"a/b/memory.max": GIB + "0", "a/memory.max": GIB}, 1024),
        ("0::/../other", {"memory.max": GIB}, None),
        ("4:memory:/docker/id\n0::/", {"memory/memory.stat": f"cache 1\nhierarchical_memory_limit {GIB}"}, 1024),
        ("4:memory:/", {"memory/memory.stat": "hierarchical_memory_limit 9223372036854771712"}, None),
        ("4:cpu,memory:/", {"cpu,memory/memory.stat": f"hierarchical_memory_limit {GIB}"}, 1024),
        ("4:memory,pids:/", {"memory/memory.stat": f"hierarchical_memory_limit {GIB}"}, 1024),
        ("4:name=memory:/", {"memory/memory.stat": f"hierarchical_memory_limit {GIB}"}, None),
        ("", {}, None),
    ],
)
def test_lowest_limit_is_found(tmp_path: Path, own: str, files: dict[str, str], expected: int | None) -> None:
    write_files(tmp_path, own, files)
    assert memory_limit_mb(tmp_path) == killing_limit_mb(tmp_path) == expected


@pytest.mark.parametrize(
    ("files", "machine_mb", "swap_mb", "advised", "killing"),
    [
        ({"memory.max": "max", "memory.high": GIB}, 4096, 0, 1024, None),
        ({"memory.max": str(2 << 30), "memory.high": GIB}, 4096, 0, 1024, 2048),
        ({"memory.max": GIB}, 512, 0, 512, 1024),
        ({"memory.max": GIB}, 4096, 100, 1024, None),
        ({"memory.max": GIB, "memory.swap.max": "0"}, 4096, 100, 1024, 1024),
        ({"memory.max": GIB, "memory.swap.max": GIB}, 4096, 100, 1024, None),
        ({"memory.max": "max"}, 512, 0, None, None),
    ],
    ids=["only high", "high below max", "small machine", "swap", "swap denied", "swap limited", "no limit"],
)
def test_limit_for_advice_differs_from_limit_that_kills(
    tmp_path: Path, files: dict[str, str], machine_mb: int, swap_mb: int, advised: int | None, killing: int | None
) -> None:
    write_files(tmp_path, "0::/", files)
    (tmp_path / "proc/meminfo").write_text(f"MemTotal:  {machine_mb * 1024} kB\nSwapTotal:  {swap_mb * 1024} kB\n")
    assert (memory_limit_mb(tmp_path), killing_limit_mb(tmp_path)) == (advised, killing)


@pytest.mark.parametrize(
    ("address_space", "data", "stack", "group", "expected"),
    [
        ("unlimited", "unlimited", 8 << 20, "max", None),
        (GIB, "unlimited", 8 << 20, "max", 864),
        ("unlimited", GIB, 8 << 20, "max", 944),
        (GIB, GIB, "unlimited", "max", 864),
        (GIB, GIB, 64 << 20, "max", 304),
        (GIB, GIB, 8 << 20, str(256 << 20), 256),
        (100 << 20, GIB, 8 << 20, "max", 1),
    ],
)
def test_resource_limits_count_without_what_is_only_mapped(
    tmp_path: Path, address_space: object, data: object, stack: object, group: str, expected: int | None
) -> None:
    write_files(tmp_path, "0::/", {"memory.max": group})
    limits = {"data size": data, "stack size": stack, "core file size": 0, "address space": address_space}
    lines = [f"Max {name:22}{soft!s:21}unlimited            bytes\n" for name, soft in limits.items()]
    (tmp_path / "proc/self/limits").write_text("".join(lines))
    assert memory_limit_mb(tmp_path) == expected


@pytest.mark.parametrize(
    ("own", "file"),
    [("0::/a/b", "a/b/memory.stat"), ("4:memory:/docker/id\n0::/", "memory/memory.stat")],
)
def test_shared_memory_is_that_of_the_own_control_group(tmp_path: Path, own: str, file: str) -> None:
    assert shared_mb(tmp_path) == 0
    write_files(tmp_path, own, {file: f"file 1\nshmem {GIB}\nshmem_thp 0", "a/memory.stat": "shmem 0"})
    assert shared_mb(tmp_path) == 1024


@pytest.mark.parametrize(
    ("own", "swap_kb", "expected"),
    [("0::/", 0, True), ("4:memory:/\n3:cpu,cpuacct:/", 0, True), ("0::/", 4096, False), ("4:cpu,memory:/", 0, False)],
)
def test_calls_are_not_ended_with_swap_or_joint_controllers(
    tmp_path: Path, own: str, swap_kb: int, expected: bool
) -> None:
    write_files(tmp_path, own, {})
    (tmp_path / "proc/meminfo").write_text(f"SwapTotal:  {swap_kb} kB\n")
    assert may_end_calls(tmp_path) == expected


def test_less_data_fits_with_peers_and_still_less_without_disk() -> None:
    single = fitting_mb(1024, is_single=True, has_disk=True)
    member = fitting_mb(1024, is_single=False, has_disk=True)
    assert 1024 > single > member > fitting_mb(1024, is_single=True, has_disk=False)


def test_tiny_limit_does_not_advise_zero_which_means_no_limit() -> None:
    assert fitting_mb(48, is_single=True, has_disk=True) == 1
