# SPDX-License-Identifier: Apache-2.0
"""The shipped StatefulSet matches the Kubernetes schema, and its pods form a working group on test machines.

A pod is modelled as a named host. After a restart it keeps its disk and name and gets a new address.
"""

import re
import shutil
from pathlib import Path

import kubernetes_validate
import pytest
import yaml

from dthreading.testing.machines import Machine, Machines, Program
from tests.system.machines.group import ROOT, empty

FILE = ROOT / "deploy" / "statefulset.yaml"
DOCUMENTS = {document["kind"]: document for document in yaml.safe_load_all(FILE.read_text())}
SET = DOCUMENTS["StatefulSet"]["spec"]
(CONTAINER,) = SET["template"]["spec"]["containers"]
NAMES = [f"{DOCUMENTS['StatefulSet']['metadata']['name']}-{number}" for number in range(SET["replicas"])]
NAMESPACE = "default"

READ_ONLY = 'for at in / /tmp /var/tmp "$PWD"; do mount -o remount,bind,ro "$(findmnt -nfo TARGET -T "$at")"; done'

PROBE = """
import sys, time, urllib.request
while True:
    try:
        if urllib.request.urlopen(sys.argv[1], timeout=5).status == 200:
            break
    except OSError:
        time.sleep(0.1)
"""

WORK = """
import sys, threading
import dthreading
lock, rounds, stopping = dthreading.Lock(name="orders"), 0, threading.Event()
threading.Thread(target=lambda: (sys.stdin.readline(), stopping.set()), daemon=True).start()
while not stopping.is_set():
    with lock:
        rounds += 1
    if rounds == 1:
        print("begun", flush=True)
print("done", flush=True)
"""


def test_statefulset_matches_kubernetes_schema() -> None:
    """The schema is that of the newest Kubernetes that the validator knows, and unknown fields are errors."""
    version = kubernetes_validate.latest_version()
    for document in DOCUMENTS.values():
        kubernetes_validate.validate(document, version, strict=True)


def test_service_and_statefulset_names_are_consistent() -> None:
    service, pod = DOCUMENTS["Service"], SET["template"]
    assert service["metadata"]["name"] == SET["serviceName"]
    assert service["spec"]["selector"].items() <= pod["metadata"]["labels"].items()
    assert {port["port"] for port in service["spec"]["ports"]} == {port["containerPort"] for port in CONTAINER["ports"]}
    mounted = {mount["name"] for mount in CONTAINER["volumeMounts"]}
    claimed = {claim["metadata"]["name"] for claim in SET["volumeClaimTemplates"]}
    assert mounted == claimed | {volume["name"] for volume in pod["spec"]["volumes"]}


class Cluster:
    """What Kubernetes provides to pods: names, a disk each, and the secret."""

    def __init__(self, machines: Machines, folder: Path) -> None:
        self.machines = machines
        self.replicas: dict[str, Program] = {}
        self.folder = folder
        self.names = folder / "hosts"
        self.names.write_text("127.0.0.1 localhost\n")
        self.nowhere = folder / "resolv.conf"
        self.nowhere.write_text("")
        self.pods = {name: self.machine(name) for name in NAMES}
        self.pods[NAMES[0]].run("dthreading", "secret", str(folder / "secret"))
        (folder / "secret").chmod(SET["template"]["spec"]["volumes"][0]["secret"]["defaultMode"])

    def machine(self, name: str) -> Machine:
        machine = empty(self.machines, name)
        machine.environment["DTHREADING_SECRET_FILE"] = str(self.folder / "secret")
        machine.environment["DTHREADING_SERVERS"] = ",".join(f"{self.name(pod)}:7450" for pod in NAMES)
        return machine

    @staticmethod
    def name(pod: str) -> str:
        return f"{pod}.{SET['serviceName']}.{NAMESPACE}.svc"

    def told(self) -> None:
        """Publish the names of all existing pods, ready or not."""
        lines = [f"{self.pods[name].address} {self.name(name)}" for name in self.replicas]
        self.names.write_text("\n".join(["127.0.0.1 localhost", *lines, ""]))

    def inside(self, *words: str, disk: Path | None = None) -> list[str]:
        """Return a command that resolves only those names. With a `disk`, it can write nowhere else."""
        binds = f"mount --bind {self.names} /etc/hosts && mount --bind {self.nowhere} /etc/resolv.conf"
        if disk is not None:
            assert CONTAINER["securityContext"]["readOnlyRootFilesystem"]
            binds += f" && mount --bind {disk} {disk} && {READ_ONLY}"
        return ["unshare", "--mount", "sh", "-c", f'{binds} && exec "$@"', "sh", *words]

    def start(self, name: str, *, formed: bool = False) -> None:
        """Start a pod as the manifest says. With `formed`, apply the documented change for an existing group."""
        pod = self.pods[name]
        values = {"POD": name, "NAMESPACE": NAMESPACE}
        assert {variable["name"] for variable in CONTAINER["env"]} == set(values)
        places = {"/var/lib/dthreading": str(pod.folder / "disk"), "/etc/dthreading": str(self.folder)}
        (pod.folder / "disk").mkdir(exist_ok=True)
        arguments = []
        given = list(CONTAINER["args"])
        if formed:
            (advertised,) = [argument for argument in given if argument.startswith("--advertise=")]
            given = [argument.replace("--cluster=", "--join=") for argument in given]
            given.append(advertised.replace("--advertise=", "--replace="))
        for argument in given:
            text = re.sub(r"\$\((\w+)\)", lambda found: values[found[1]], argument)
            for there, here in places.items():
                text = text.replace(there, here)
            arguments.append(text)
        assert CONTAINER["command"] == ["dthreading-server"]
        self.replicas[name] = pod.start(*self.inside("dthreading-server", *arguments, disk=pod.folder / "disk"))
        self.told()

    def wait_ready(self, name: str) -> None:
        """Wait for the readiness probe that Kubernetes sends to the pod's address."""
        pod, probe = self.pods[name], CONTAINER["readinessProbe"]["httpGet"]
        port = next(port["containerPort"] for port in CONTAINER["ports"] if port["name"] == probe["port"])
        url = f"http://{pod.address}:{port}{probe['path']}"
        pod.run("python", "-c", PROBE, url)

    def restart(self, name: str, address: str, *, formed: bool = False) -> None:
        """Replace a pod with one of the same name."""
        assert self.replicas.pop(name).stop() == 0
        self.told()
        self.pods[name].host.move(address)
        self.start(name, formed=formed)


@pytest.mark.deep
def test_pods_form_group_and_survive_rolling_restart(machines: Machines, tmp_path: Path) -> None:
    """The pods start all at once, and restart from last to first, each when the previous one is ready, as the
    controller does it. Then one loses its disk and replaces itself. An outside program runs throughout, and none of its
    calls fails.
    """
    cluster = Cluster(machines, tmp_path)
    for name in NAMES:
        cluster.start(name)
    for name in NAMES:
        cluster.wait_ready(name)
    client = cluster.machine("client")
    work = client.start(*cluster.inside("python", "-c", WORK))
    work.wait_for("begun")
    for number, name in enumerate(reversed(NAMES), 100):
        cluster.restart(name, f"10.77.1.{number}")
        cluster.wait_ready(name)
    lost = cluster.pods[NAMES[1]]
    shutil.rmtree(lost.folder / "disk")
    for number, name in enumerate(NAMES[1:], 200):
        cluster.restart(name, f"10.77.1.{number}", formed=True)
        cluster.wait_ready(name)
    listed = client.run(*cluster.inside("dthreading", "members", "list")).stdout
    assert sorted(re.findall(rf"^(\d+) +{NAMES[0][:-2]}-(\d)\.", listed, re.MULTILINE)) == [
        ("1", "0"),
        ("3", "2"),
        ("4", "1"),
    ]
    work.send()
    work.check()
    assert work.stdout == "begun\ndone\n"
