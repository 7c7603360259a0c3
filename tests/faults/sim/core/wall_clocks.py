# SPDX-License-Identifier: Apache-2.0
"""The clocks of a simulated machine whose time of day is wrong, and can be set."""

from typing import TYPE_CHECKING, Final

from replicas.objects.clock import HostClocks

if TYPE_CHECKING:
    from tests.faults.sim.core.host import Host

__all__ = ["MachineClocks"]

BEGINNING_MS: Final = 1_800_000_000_000
"""The true time of day at which a simulation begins."""


class MachineClocks:
    """A host's steady clock, and a time of day that runs at the same rate. `wrong_ms` is its error at first."""

    def __init__(self, host: Host, wrong_ms: int) -> None:
        self._host = host
        self._right_ms = BEGINNING_MS - host.now_ms()
        self.wrong_ms = wrong_ms
        self.boots = 0
        """A change makes the steady clock incomparable with its former readings."""

    def steady_s(self) -> float:
        """As `time.monotonic`."""
        return self._host.now_ms() / 1000

    def wall_s(self) -> float:
        """As `time.time`."""
        return self.read().wall_us / 1e6

    def read(self) -> HostClocks:
        """Return what the daemon would read."""
        number, now_ms = self._host.number, self._host.now_ms()
        wall_ms = now_ms + self._right_ms + self.wrong_ms
        return HostClocks(
            boot=number + 1000 * self.boots, steady_us=now_ms * 1000, host=-number, wall_us=wall_ms * 1000
        )
