# SPDX-License-Identifier: Apache-2.0
"""The systemd unit and files of a replica, and the steps that install and remove them. No I/O.

Each step of `install` is idempotent, so an installation that failed half-way is simply repeated.
"""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

from replicas.daemon.settings import options
from replicas.installing.steps import InstallStep, write

__all__ = [
    "CONFIG",
    "DATA",
    "SECRET",
    "UNIT",
    "SystemdService",
    "install",
    "options_text",
    "parsed",
    "uninstall",
    "user_unit",
]

NAME: Final = "dthreading"
"""The name of the unit, its user and that user's group."""

SETTINGS: Final = "/etc/dthreading"
CONFIG: Final = f"{SETTINGS}/server.toml"
SECRET: Final = f"{SETTINGS}/secret"
DATA: Final = "/var/lib/dthreading"
UNIT: Final = "/etc/systemd/system/dthreading.service"

_SUPERVISED: Final = """\
# It says once a second that it is alive. One that hangs is ended, and started again.
WatchdogSec=30
Restart=on-failure
RestartSec=5
# The replica ends its own helpers. Those that outlive it are killed at once, or they would delay its restart.
KillMode=mixed
# Exit codes that need a person: a restart would hide them.
RestartPreventExitStatus=3 4 5 6 7
LimitNOFILE=65536
"""

_UNIT_TEXT: Final = """\
# SPDX-License-Identifier: Apache-2.0
# One replica, as `dthreading-server install` writes it. Make changes of your own by `systemctl edit dthreading`.
[Unit]
Description=dthreading replica
Wants=network-online.target
After=network-online.target
RequiresMountsFor={data}

[Service]
Type=notify
User=dthreading
StateDirectory=dthreading
StateDirectoryMode=0700
ExecStart={program} --config /etc/dthreading/server.toml
{supervised}
# It needs its state, its secret and the network; for a port below 1024, CAP_NET_BIND_SERVICE in these two lines.
CapabilityBoundingSet={capability}
AmbientCapabilities={capability}
{writable}UMask=0077
NoNewPrivileges=yes
ProtectSystem=strict
ProtectHome=yes
PrivateTmp=yes
PrivateDevices=yes
ProtectControlGroups=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX
RestrictNamespaces=yes
LockPersonality=yes

[Install]
WantedBy=multi-user.target
"""

# `systemd --user` cannot sandbox a service or wait for the network; it relies on restarts instead.
_USER_UNIT_TEXT: Final = """\
# One replica, as `dthreading up` writes it.
[Unit]
Description=dthreading replica

[Service]
Type=notify
ExecStart={program} --config {config}
{supervised}UMask=0077
NoNewPrivileges=yes

[Install]
WantedBy=default.target
"""


class SystemdService(NamedTuple):
    """The settings of one replica's service."""

    program: str
    """The path of `dthreading-server`."""
    options: Mapping[str, Any] | None = None
    """The contents of its options file; None: leave the file as it is."""
    secret: bytes | None = None
    """The contents of its secret file; None: leave the file as it is, or have none."""
    data: str = DATA
    has_low_port: bool = False
    backup: str = ""
    """The path of a backup to restore the group from."""

    def unit(self) -> str:
        """The text of its unit file."""
        return _UNIT_TEXT.format(
            program=_quoted(self.program),
            supervised=_SUPERVISED,
            data=_quoted(self.data),
            capability="CAP_NET_BIND_SERVICE" if self.has_low_port else "",
            writable="" if self.data == DATA else f"ReadWritePaths={_quoted(self.data)}\n",
        )


def user_unit(program: str, config: str) -> str:
    """The text of a unit for `systemd --user`."""
    return _USER_UNIT_TEXT.format(program=_quoted(program), config=_quoted(config), supervised=_SUPERVISED)


def options_text(values: Mapping[str, Any]) -> str:
    """The options as TOML. JSON's strings, numbers and booleans are valid TOML."""
    return "".join(
        f"{key.replace('_', '-')} = {json.dumps(value, ensure_ascii=False)}\n" for key, value in values.items()
    )


def parsed(values: Mapping[str, Any]) -> options.Options:
    """The options as a replica would parse them.

    Raises:
        BadOptions: it would refuse it.

    """
    named = {f"--{key.replace('_', '-')}": value for key, value in values.items() if value is not False}
    return options.parse([name if value is True else f"{name}={value}" for name, value in named.items()], {})


def install(service: SystemdService, root: str = "") -> Iterator[InstallStep]:
    """The steps that install the service. With `root`, a folder that stands for `/`, nothing is started."""
    within = (f"--root={root}",) if root else ()
    if root:
        yield InstallStep("make the folder for the list of users", ("mkdir", "-p", f"{root}/etc"))
    user = f'u {NAME} - "dthreading replica" {DATA}'
    yield InstallStep(f"make the user {NAME}, who cannot log in", ("systemd-sysusers", *within, "--inline", user))
    if service.secret is not None:
        yield write("the group's secret", root + SECRET, "600", service.secret)
    if service.options is not None:
        text = options_text(service.options)
        yield write(f"the options ({', '.join(text.splitlines())})", root + CONFIG, "644", text.encode())
    data = _quoted(service.data)
    yield InstallStep(
        f"give that user {service.data}, closed to others, and let it read the secret",
        ("systemd-tmpfiles", *within, "--create", "-"),
        f"d {data} 0700 {NAME} {NAME}\nZ {data} - {NAME} {NAME}\n"
        f"z {SETTINGS} 0755\nz {SECRET} 0640 root {NAME}\n".encode(),
    )
    if service.backup:
        places = ("--config", root + CONFIG, "--data-dir", root + service.data)
        yield InstallStep("make a new group of the backup", (service.program, *places, "--restore", service.backup))
    low = ", with the right to ports below 1024" if service.has_low_port else ""
    yield write(f"the unit{low}", root + UNIT, "644", service.unit().encode())
    yield InstallStep("let it start with the machine", ("systemctl", *within, "enable", NAME))
    if not root:
        yield _RELOAD
        waiting = f"start it anew, and wait until it is ready (`journalctl -u {NAME}` says what it does)"
        yield InstallStep(waiting, ("systemctl", "restart", NAME))


def uninstall(root: str = "", *, has_unit: bool, purge: bool, has_user: bool, has_group: bool) -> Iterator[InstallStep]:
    """The steps that remove the service; with `purge` also its data, secret, options and user."""
    if has_unit:
        how = f"--root={root}" if root else "--now"
        yield InstallStep("stop it, and let it start no more", ("systemctl", how, "disable", NAME))
        yield InstallStep("remove the unit", ("rm", "-f", root + UNIT))
        if not root:
            yield _RELOAD
    if purge:
        # Mount points stay, and so do other files beside the options, such as certificates.
        yield InstallStep("delete its data", ("sh", "-c", _EMPTY, "sh", root + DATA))
        yield InstallStep("delete the secret and the options", ("rm", "-f", root + SECRET, root + CONFIG))
        within = ("--prefix", root) if root else ()
        if has_group:  # first, since some systems remove it with the user and some do not
            yield InstallStep(f"remove the group {NAME}", ("groupdel", *within, "--force", NAME))
        if has_user:
            yield InstallStep(f"remove the user {NAME}", ("userdel", *within, NAME))


_RELOAD: Final = InstallStep("tell systemd", ("systemctl", "daemon-reload"))

_EMPTY: Final = 'test ! -d "$1" || { find "$1/" -xdev -mindepth 1 -delete && { rmdir "$1" || chown root:root "$1"; }; }'


def _quoted(path: str) -> str:
    """Quotes a path for a unit file."""
    return shlex.quote(path).replace("%", "%%")
