# SPDX-License-Identifier: Apache-2.0
"""RabbitMQ, 3 nodes.

rabbitmq  a quorum queue with publisher confirms, used at its leader; a consumer prefetches one batch
"""

import contextlib
import importlib.metadata
import os
import secrets
import signal
from typing import Any

from harness.adapter import HOST, Client, System, free_ports, program, wait_until

USER = "peers"
CONFIRM_S_MAX = 30
EMPTY_S = 0.25
"""How long a consumer waits for jobs, which another consumer may have prefetched."""

# The nodes listen only on loopback. Their schedulers do not spin, since they share the cores with the clients.
ERLANG_FLAGS = "+sbwt none +sbwtdcpu none +sbwtdio none -start_epmd false -kernel inet_dist_use_interface {127,0,0,1}"


class RabbitClient(Client):
    def __init__(self, address: str, password: str):
        self.address, self.password = address, password

    def connection(self) -> Any:
        import amqp

        connection = amqp.Connection(self.address, USER, self.password)
        connection.connect()
        return connection

    def jobs(self, name: str, batch: int) -> Any:
        jobs = QuorumJobs(self.connection(), name)
        jobs.subscribe(batch)
        return jobs

    def worker_queue(self, name: str) -> Any:
        return QuorumWorkerQueue(QuorumJobs(self.connection(), name))


class QuorumJobs:
    def __init__(self, connection: Any, name: str):
        import amqp

        self.connection, self.name, self.message = connection, name, amqp.Message
        self.published = 0
        self.unconfirmed: set[int] = set()
        self.delivered: list[Any] = []
        self.channel = connection.channel()
        options = {"x-queue-type": "quorum", "x-quorum-initial-group-size": 3}
        self.channel.queue_declare(name, durable=True, auto_delete=False, arguments=options)
        self.channel.confirm_select()
        self.channel.events["basic_ack"].add(self.on_confirm)

    def subscribe(self, batch: int) -> None:
        self.channel.basic_qos(prefetch_size=0, prefetch_count=batch, a_global=False)
        self.channel.basic_consume(self.name, callback=self.delivered.append)

    def on_confirm(self, number: int, includes_earlier: bool) -> None:
        self.unconfirmed.discard(number)
        if includes_earlier:
            self.unconfirmed = {later for later in self.unconfirmed if later > number}

    def put(self, jobs: list[bytes]) -> None:
        for job in jobs:
            self.published += 1
            self.unconfirmed.add(self.published)
            self.channel.basic_publish(self.message(job, delivery_mode=2), routing_key=self.name)
        while self.unconfirmed:
            self.connection.drain_events(CONFIRM_S_MAX)

    def finish(self, most: int) -> int:
        with contextlib.suppress(TimeoutError):
            while len(self.delivered) < most:
                self.connection.drain_events(EMPTY_S)
        taken = self.delivered[:most]
        del self.delivered[:most]
        if taken:
            self.channel.basic_ack(taken[-1].delivery_tag, multiple=True)
        return len(taken)

    def close(self) -> None:
        self.connection.close()


class QuorumWorkerQueue:
    """The first `get` subscribes, so that no job is sent to the producer."""

    def __init__(self, jobs: QuorumJobs):
        self.jobs, self.close = jobs, jobs.close

    def put(self, job: bytes) -> None:
        self.jobs.put([job])

    def get(self) -> bytes:
        jobs = self.jobs
        if jobs.delivered:  # the previous job
            jobs.finish(1)
        else:
            jobs.subscribe(1)
        while not jobs.delivered:
            jobs.connection.drain_events()
        return bytes(jobs.delivered[0].body)


class Rabbit(System):
    features = frozenset({"jobs", "worker_queue"})
    nodes = 3
    durability = "a job is synced to the disks of a quorum; nobody waits for its acknowledgement"
    start_timeout = 180.0

    def start(self) -> None:
        self.password = secrets.token_hex(16)
        mapper_port, *self.ports = free_ports(1 + 2 * self.nodes)
        cookie = self.workdir / ".erlang.cookie"
        cookie.touch(0o600)
        cookie.write_text(secrets.token_hex(16))
        (self.workdir / "plugins").write_text("[].")
        erlang = {
            "HOME": str(self.workdir),
            "ERL_EPMD_ADDRESS": HOST,
            "ERL_EPMD_PORT": str(mapper_port),
            "ERL_FLAGS": ERLANG_FLAGS,  # for the short-lived node that RabbitMQ starts first
        }
        self.spawn("epmd", [program(self.options, "rabbitmq.epmd", "epmd")], erlang)
        for number in range(self.nodes):
            self.start_node(number, erlang)

    def start_node(self, number: int, erlang: dict[str, str]) -> None:
        """Starts a node, and waits until it has joined the first."""
        name = f"node{number}"
        config = self.workdir / f"{name}.conf"
        config.write_text(
            f"listeners.tcp.1 = {HOST}:{self.ports[number]}\n"
            f"default_user = {USER}\n"
            f"default_pass = {self.password}\n"
            "cluster_formation.peer_discovery_backend = classic_config\n"
            "cluster_formation.classic_config.nodes.1 = node0@localhost\n"
        )
        environment = erlang | {
            "RABBITMQ_NODENAME": f"{name}@localhost",
            "RABBITMQ_DIST_PORT": str(self.ports[self.nodes + number]),
            "RABBITMQ_LOGS": "-",
            "RABBITMQ_LOG_BASE": str(self.workdir),
            "RABBITMQ_MNESIA_BASE": str(self.workdir / name),
            "RABBITMQ_CONFIG_FILE": str(config),
            "RABBITMQ_CONF_ENV_FILE": os.devnull,
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(self.workdir / "plugins"),
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": ERLANG_FLAGS,
        }
        # Debian's command on the PATH is a wrapper that switches to the system's user and folders.
        self.spawn(name, [self.options.get("rabbitmq.bin", "/usr/lib/rabbitmq/bin/rabbitmq-server")], environment)
        self.wait_for_log(name, "Server startup complete")
        if number:
            self.wait_for_log("node0", f"rabbit on node {name}@localhost up")

    def wait_for_log(self, name: str, text: str) -> None:
        wait_until(lambda: text in (self.workdir / f"{name}.log").read_text(), self.start_timeout, name)

    def stop(self) -> None:
        for pid in self.server_pids():  # each node is the child of a shell script
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        super().stop()

    def endpoints(self) -> tuple[str, str]:
        return f"{HOST}:{self.ports[0]}", self.password

    def versions(self) -> dict[str, str]:
        with RabbitClient(*self.endpoints()).connection() as connection:
            return {"rabbitmq": connection.server_properties["version"], "amqp": importlib.metadata.version("amqp")}

    @staticmethod
    def connect(endpoints: tuple[str, str], client_id: str) -> Client:
        return RabbitClient(*endpoints)


SYSTEMS = {"rabbitmq": Rabbit}
