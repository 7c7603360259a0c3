# SPDX-License-Identifier: Apache-2.0
"""The files of deploy/, validated by the tools that consume them. For the StatefulSet see tests/system/machines."""

import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any

import kubernetes_validate
import pytest
import yaml

from dthreading.wire.admin.problems import SNAPSHOT_SPACE_FACTOR
from dthreading.wire.auth.keys import load_keys
from replicas.daemon.capacity import fitting_mb
from replicas.daemon.settings import options
from replicas.installing.systemd_service import SystemdService
from replicas.replica.clients.quota_limits import QUEUED_MB_MAX
from tests.cluster import ROOT, Cluster
from tests.system.deploy.install_helpers import service_of

TIMEOUT_S = 60

DNS_CACHE_S = 30
"""How long CoreDNS caches an answer in a default cluster."""

UNIT = (ROOT / "deploy" / "dthreading.service").read_text(encoding="utf-8")


def run_validator(program: str, *words: str) -> str:
    """Run a validator, require it to succeed, and return all its output."""
    if shutil.which(program) is None:
        pytest.skip(f"there is no {program} here")
    done = subprocess.run([program, *words], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


def test_shipped_unit_file_matches_installed_unit() -> None:
    assert SystemdService("/opt/dthreading/bin/dthreading-server").unit() == UNIT


@pytest.mark.parametrize("more", [{}, {"has_low_port": True, "data": "/srv/100% ours"}])
def test_systemd_accepts_unit_file(more: dict[str, object], tmp_path: Path) -> None:
    """systemd only warns about an unknown line, and also warns about this machine's other units."""
    program = tmp_path / "a 100% place" / "dthreading-server"
    program.parent.mkdir()
    program.touch(0o755)
    (tmp_path / "dthreading.service").write_text(SystemdService(str(program))._replace(**more).unit())
    assert "dthreading" not in run_validator("systemd-analyze", "verify", str(tmp_path / "dthreading.service"))


def test_promtool_accepts_alert_rules() -> None:
    assert "SUCCESS" in run_validator(
        "promtool", "check", "rules", "--lint-fatal", str(ROOT / "deploy" / "alerts.yaml")
    )


@pytest.mark.parametrize("cases", ["database_alerts.yaml", "missing_replica_alerts.yaml", "service_alerts.yaml"])
def test_alerts_pass_promtool_cases(cases: str) -> None:
    assert "SUCCESS" in run_validator("promtool", "test", "rules", str(Path(__file__).with_name(cases)))


def test_documented_expression_exempts_only_the_named_lock(tmp_path: Path) -> None:
    (text,) = re.findall(r"^expr: .*", (ROOT / "docs" / "metrics.md").read_text(), re.MULTILINE)
    objects = {"standby": ("beat", "Lock"), "idle": ("jobs", "Queue"), "hung": ("export", "RLock")}
    series = [
        {
            "series": f'dthreading_object_stands_still_seconds{{job="{job}",name="{name}",kind="{kind}"}}',
            "values": "360",
        }
        for job, (name, kind) in objects.items()
    ]
    check = {**yaml.safe_load(text), "eval_time": "1m", "exp_samples": [{"labels": '{job="hung"}', "value": 360}]}
    case = {"interval": "1m", "input_series": series, "promql_expr_test": [check]}
    (tmp_path / "cases.yaml").write_text(yaml.safe_dump({"tests": [case]}))
    assert "SUCCESS" in run_validator("promtool", "test", "rules", str(tmp_path / "cases.yaml"))


def test_replica_sends_systemd_ready_and_watchdog(tmp_path: Path) -> None:
    """It reports readiness even before the other replicas are up, and then sends watchdog messages."""
    cluster = Cluster(3, directory=tmp_path / "cluster")
    options = ["--cluster", cluster.servers, "--data-dir", tmp_path / "data", "--secret-file", tmp_path / "secret"]
    watched = {"WATCHDOG_USEC": str(int(service_of(UNIT)["WatchdogSec"]) * 1_000_000)}
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notified, cluster.nodes[0].site.listening() as listening:
        notified.bind(str(tmp_path / "notify"))
        notified.settimeout(TIMEOUT_S)
        process = subprocess.Popen(
            [sys.executable, "-m", "replicas.cli", *options, "--listen-fd", str(listening.fileno())],
            env={**os.environ, "PYTHONPATH": str(ROOT), "NOTIFY_SOCKET": str(tmp_path / "notify"), **watched},
            pass_fds=[listening.fileno()],
        )
        try:
            assert notified.recv(4096).startswith(b"READY=1")
            assert notified.recv(4096) == b"WATCHDOG=1"
            process.send_signal(signal.SIGTERM)
            assert process.wait(TIMEOUT_S) == 0
        finally:
            process.kill()
            process.wait()
            cluster.close()


def test_unit_does_not_restart_on_fatal_exit_codes() -> None:
    """These are all documented codes except those after which a restart may help."""
    table = (ROOT / "docs" / "reference.md").read_text(encoding="utf-8")
    codes = re.findall(r"^\| (\d) \| ", table, re.MULTILINE)
    needing = [code for code in codes if code not in {"0", "1", "2"}]
    assert service_of(UNIT)["RestartPreventExitStatus"].split() == needing


def test_status_service_reaches_pods_that_are_not_ready() -> None:
    *others, deployment = yaml.safe_load_all((ROOT / "deploy" / "deployment.yaml").read_text())
    (service,) = [document for document in others if document["spec"].get("publishNotReadyAddresses")]
    assert service["spec"]["selector"] == deployment["spec"]["template"]["metadata"]["labels"]
    assert f"--servers {service['metadata']['name']}:7450" in (ROOT / "docs" / "postgres.md").read_text()


def test_services_of_deployment_have_cluster_ips() -> None:
    """DNS caches the addresses of a headless Service, which then lead to pods that have been replaced."""
    documents = yaml.safe_load_all((ROOT / "deploy" / "deployment.yaml").read_text())
    assert [each["spec"].get("clusterIP") for each in documents if each["kind"] == "Service"] == [None, None]


@pytest.mark.parametrize(("manifest", "policy"), [("deployment.yaml", "AlwaysAllow"), ("statefulset.yaml", None)])
def test_only_pods_without_volumes_may_always_be_evicted_while_not_ready(manifest: str, policy: str | None) -> None:
    """A replica of the StatefulSet that is not ready may still be needed for the majority."""
    documents = yaml.safe_load_all((ROOT / "deploy" / manifest).read_text())
    (budget,) = [document for document in documents if document["kind"] == "PodDisruptionBudget"]
    assert budget["spec"].get("unhealthyPodEvictionPolicy") == policy


@pytest.mark.parametrize("manifest", ["statefulset.yaml", "deployment.yaml"])
def test_default_quota_fits_memory_limit_and_volume(manifest: str) -> None:
    def megabytes(quantity: str) -> int:
        return int(quantity.removesuffix("Gi")) * 1024

    *_, workload = yaml.safe_load_all((ROOT / "deploy" / manifest).read_text())
    (container,) = workload["spec"]["template"]["spec"]["containers"]
    claims = workload["spec"].get("volumeClaimTemplates", [])
    limit_mb = megabytes(container["resources"]["limits"]["memory"])
    assert not [word for word in container["args"] if "-mb-max" in word]
    assert fitting_mb(limit_mb, is_single=False, has_disk=bool(claims)) >= QUEUED_MB_MAX
    for claim in claims:
        free_mb = megabytes(claim["spec"]["resources"]["requests"]["storage"]) - 2 * QUEUED_MB_MAX  # snapshot and log
        assert free_mb > SNAPSHOT_SPACE_FACTOR * QUEUED_MB_MAX


def documented_pod(name: str) -> dict[str, Any]:
    texts = re.findall(r"```yaml\n(.*?)```", (ROOT / "docs" / "kubernetes.md").read_text(), re.DOTALL)
    (pod,) = [pod for pod in map(yaml.safe_load, texts) if pod["metadata"]["name"] == name]
    return pod


def workload(manifest: str) -> dict[str, Any]:
    *_, last = yaml.safe_load_all((ROOT / "deploy" / manifest).read_text())
    return last


def test_statefulset_pod_is_not_ready_while_dns_may_give_its_former_address() -> None:
    (container,) = workload("statefulset.yaml")["spec"]["template"]["spec"]["containers"]
    assert container["readinessProbe"]["initialDelaySeconds"] > DNS_CACHE_S


def test_steps_for_lost_volume_turn_off_rolling_updates_first() -> None:
    """A rolling update begins with the last pod, even if another is down."""
    steps = (ROOT / "docs" / "kubernetes.md").read_text().partition("## When a pod has lost its volume")[2]
    steps = steps.partition("\n1. ")[2]
    (setting,) = re.findall(r"`(updateStrategy: .*?)`", steps.partition("--join")[0])
    assert yaml.safe_load(setting) == {"updateStrategy": {"type": "OnDelete", "rollingUpdate": None}}


def test_update_command_first_waits_for_every_pod_by_name() -> None:
    """A selector would not notice a pod that is missing."""
    steps = (ROOT / "docs" / "kubernetes.md").read_text().partition("## Updating")[2]
    (pods,) = re.findall(r"kubectl wait --for=condition=Ready pod (.*) && kubectl apply", steps)
    assert pods.split() == [f"locks-{number}" for number in range(workload("statefulset.yaml")["spec"]["replicas"])]


def test_pods_meet_restricted_security_level() -> None:
    templates = [workload(manifest)["spec"]["template"] for manifest in ("statefulset.yaml", "deployment.yaml")]
    for pod in (*templates, documented_pod("worker"), documented_pod("restore")):
        (container,) = pod["spec"]["containers"]
        context = pod["spec"]["securityContext"] | container["securityContext"]
        assert context["runAsNonRoot"] is True
        assert context["runAsUser"] != 0
        assert context["allowPrivilegeEscalation"] is False
        assert context["capabilities"] == {"drop": ["ALL"]}
        assert context["seccompProfile"] == {"type": "RuntimeDefault"}
        assert all("secret" in volume or "persistentVolumeClaim" in volume for volume in pod["spec"]["volumes"])


def test_documented_pod_has_a_lease_above_the_dns_cache_time() -> None:
    (container,) = documented_pod("worker")["spec"]["containers"]
    variables = {variable["name"]: variable["value"] for variable in container["env"]}
    assert float(variables["DTHREADING_LEASE"]) > DNS_CACHE_S


def test_restoring_pod_mounts_the_first_volume_as_the_replica_does() -> None:
    pod, statefulset = documented_pod("restore"), workload("statefulset.yaml")
    kubernetes_validate.validate(pod, kubernetes_validate.latest_version(), strict=True)
    replica = statefulset["spec"]["template"]["spec"]
    (container,), (volume,) = pod["spec"]["containers"], pod["spec"]["volumes"]
    (mount,) = container["volumeMounts"]
    assert pod["spec"]["securityContext"] == replica["securityContext"]
    assert mount in replica["containers"][0]["volumeMounts"]
    assert volume["persistentVolumeClaim"]["claimName"] == f"{mount['name']}-{statefulset['metadata']['name']}-0"


def test_documented_pod_can_load_its_secret(tmp_path: Path) -> None:
    pod = documented_pod("worker")
    kubernetes_validate.validate(pod, kubernetes_validate.latest_version(), strict=True)
    (container,), (volume,) = pod["spec"]["containers"], pod["spec"]["volumes"]
    (mount,), (item,) = container["volumeMounts"], volume["secret"]["items"]
    assert {"name": "DTHREADING_SECRET_FILE", "value": f"{mount['mountPath']}/{item['path']}"} in container["env"]
    (tmp_path / "secret").write_text("ab" * 32)
    (tmp_path / "secret").chmod(volume["secret"]["defaultMode"])
    assert load_keys(tmp_path / "secret").all


@pytest.mark.parametrize(("pod_ip", "wildcard"), [("10.0.0.1", "0.0.0.0:7450"), ("fd77::1", "[::]:7450")])
def test_deployment_manifest_and_server_arguments_are_valid(pod_ip: str, wildcard: str, tmp_path: Path) -> None:
    *_, deployment = documents = list(yaml.safe_load_all((ROOT / "deploy" / "deployment.yaml").read_text()))
    for document in documents:
        kubernetes_validate.validate(document, kubernetes_validate.latest_version(), strict=True)
    (tmp_path / "server.toml").write_text('database = "postgresql://locks:word@db/locks"')
    (container,) = deployment["spec"]["template"]["spec"]["containers"]
    words = [word.replace("/etc/dthreading", str(tmp_path)).replace("$(POD_IP)", pod_ip) for word in container["args"]]
    chosen = options.parse(words, {})
    assert (chosen.address.host, str(chosen.listen)) == (pod_ip, wildcard)
    assert chosen.database


def test_compose_file_advertises_the_address_that_programs_use() -> None:
    service = yaml.safe_load((ROOT / "deploy" / "compose.yaml").read_text())["services"]["locks"]
    chosen = options.parse(service["command"], service["environment"])
    assert str(chosen.address) == service["environment"]["DTHREADING_SERVERS"]
