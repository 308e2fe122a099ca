"""The image under real Docker, and the chart under a real kubelet (guest.py). The machine's own Docker is used if it runs."""

import json
import os
import shutil
import subprocess

import psycopg2
import pytest
import redis
from programs import need_from_conda
from waiting import eventually

from .chart_test import CHART, password_of
from .cluster import Writer
from .guest import PATIENCE_S, Guest, make_disk
from .image import ROOT, save_pause_image
from .kubernetes import CORE, ControlPlane

pytestmark = [pytest.mark.long, pytest.mark.alone]
PROJECT = f"seshat-test-{os.getpid()}"
# For the emulator.
SLOW = {"raft.election_timeout_min_ms": 3000, "raft.election_timeout_max_ms": 5000, "raft.heartbeat_interval_ms": 500,
        "raft.vote_withhold_ms": 2000, "raft.lease_ms": 1500}
PROBE = {"periodSeconds": 10, "timeoutSeconds": 30}
VALUES = {"image": {"tag": "test"}, "spread": {"hosts": "ScheduleAnyway"}, "settings": SLOW, "livenessProbe": PROBE, "readinessProbe": PROBE,
          "resources": {"requests": {"cpu": "100m", "memory": "1Gi"}, "limits": {"memory": "1Gi"}}, "networkPolicy": {"enabled": True},
          "podSecurityContext": {"runAsUser": 2000, "runAsGroup": 2000, "fsGroup": 2000}, "serviceAccount": {"create": True}}  # fmt: skip


@pytest.fixture
def shell(request, image, folder, cleanup):
    """Runs a script with `docker` and `compose`, and returns its output."""

    def run(script):
        functions = f'docker() {{ {docker} "$@"; }}; compose() {{ {compose} -p {PROJECT} -f {ROOT}/scripts/deploy/compose.yaml -f {folder}/test.yaml "$@"; }}'
        return subprocess.check_output(["bash", "-ec", f"{functions}\n{script}"], env=environment, text=True, stdin=subprocess.DEVNULL, timeout=PATIENCE_S)

    docker, compose = shutil.which("docker") or need_from_conda("docker-cli", "docker"), need_from_conda("docker-compose", "docker-compose")
    environment, file = dict(os.environ), image.save(folder / "image.tar")
    variables = json.dumps({"SESHAT_" + key.upper().replace(".", "_"): value for key, value in SLOW.items()})
    service = f'{{image: "seshat:test", environment: {variables}, ports: !override ["127.0.0.1::6379"], healthcheck: {{timeout: 60s, start_period: 5m}}}}'
    (folder / "test.yaml").write_text("services:\n" + "".join(f"  seshat-{number}: {service}\n" for number in (1, 2, 3)))
    if subprocess.run([docker, "info"], capture_output=True, check=False).returncode == 0:
        run(f"docker load < {file}")
        cleanup.callback(run, f"compose down --volumes; docker rm --force {PROJECT}; docker volume rm --force {PROJECT}; docker rmi seshat:test")
    else:
        boot_flags = make_disk()
        environment["DOCKER_HOST"] = Guest(request.getfixturevalue("network"), boot_flags, file).start_docker()
    # The whole logs, because only the first exit of a container shows its cause.
    cleanup.callback(lambda: print(run("compose logs | sort -sk1,1; docker events --since 2h --until 0s --filter event=die --filter event=oom")))
    return run


def test_docker_run_and_compose(shell):
    def answers(client, command, reply):
        return eventually(lambda: shell(f"{client} {command} || true").strip() == reply, PATIENCE_S / 3, 1)

    for flags, command, reply in ("", "SET key value", "OK"), ("--log-level debug", "GET key", "value"):
        shell(f"docker run --detach --name {PROJECT} --user 2000:2000 --volume {PROJECT}:/var/lib/seshat seshat:test {flags}")
        assert answers(f"docker exec {PROJECT} redis-cli", command, reply)
        assert shell(f"docker stop -t 60 {PROJECT}; docker wait {PROJECT}; docker rm {PROJECT}").split()[1] == "0"

    shell("compose up --no-build --wait")
    clients = [f"docker run --rm --network host --no-healthcheck --entrypoint redis-cli seshat:test --no-auth-warning -a secret -u redis://$(compose port seshat-{n} 6379)"
               for n in (1, 2, 3)]  # fmt: skip
    assert answers(clients[0], "SETRANGE large 99999 x", "100000")
    assert answers(clients[1], "CONFIG GET storage.memory_mb", "storage.memory_mb\n512")
    shell(f"compose kill seshat-1; compose rm --force seshat-1; docker volume rm {PROJECT}_data-1")
    assert answers(clients[2], "STRLEN large", "100000")
    shell("compose up --no-build --wait")
    assert answers(clients[0], "STRLEN large", "100000")
    assert answers("compose exec seshat-1", "seshat members | grep -c ' active '", "3")
    assert shell("docker inspect --format '{{.RestartCount}}' $(compose ps --quiet)").split() == ["0"] * 3


@pytest.fixture
def cluster(request, image, programs, folder):
    boot_flags, images = make_disk(), [image.save(folder / "image.tar"), save_pause_image(folder / "pause.tar")]
    network = request.getfixturevalue("network")
    cluster, guest = ControlPlane(network, programs), Guest(network, boot_flags, *images)
    guest.start_kubelet((folder / "kubeconfig").read_text())
    cluster.start("kube-scheduler", "--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0")
    anywhere = {"required": {"nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/os", "operator": "Exists"}]}]}}
    for name in (f"disk-{number}" for number in range(5)):
        guest.run(f"mkdir -p /{name}/lost+found")
        volume = {"capacity": {"storage": "20Gi"}, "accessModes": ["ReadWriteOnce"], "local": {"path": f"/{name}"}, "nodeAffinity": anywhere}
        cluster.api("api/v1/persistentvolumes", "POST", {"metadata": {"name": name}, "spec": volume})
    cluster.run("until kubectl wait node guest --for condition=Ready; do sleep 2; done; kubectl taint node guest node.kubernetes.io/not-ready-", PATIENCE_S)
    (folder / "values.json").write_text(json.dumps(VALUES))
    return cluster


def service_address(cluster, name):
    return cluster.api(f"{CORE}/services/{name}")["spec"]["clusterIP"]


def test_the_chart_under_a_kubelet(cluster):
    def run(script):
        return cluster.run(script, PATIENCE_S)

    def render_and_apply(flags=""):
        """As Argo CD does it."""
        run(f"helm template seshat {CHART} -f values.json {flags} | kubectl apply -f -\n"
            "kubectl wait job seshat-secrets --for condition=Complete --timeout 5m; kubectl delete job --all; kubectl rollout status statefulset seshat")  # fmt: skip

    render_and_apply()
    password, address = password_of(cluster), service_address(cluster, "seshat")
    with Writer(lambda: [address], password=password, socket_connect_timeout=5, pause_s=0.2) as writer:
        render_and_apply(r"--set 'settings.client\.slowlog_max_entries=64'")
        assert password_of(cluster) == password
        assert writer.connect().config_get("slowlog-max-len") == {"slowlog-max-len": "64"}
        run("kubectl delete pvc/data-seshat-0 pod/seshat-0; until kubectl wait pod seshat-0 --for condition=Ready; do sleep 2; done")
    print(f"\n  a rolling update and a lost volume: {len(writer.keys)} writes, longest pause {writer.longest_pause_s():.1f} s")
    writer.check_keys()
    assert "joined the cluster" in run("kubectl logs seshat-0")
    assert run("kubectl exec seshat-0 -- seshat members --addr [::1]:6379").count(" active ") == 3

    run("kubectl delete statefulset seshat --cascade=foreground; kubectl create secret generic superuser --from-literal=password=for-the-owner\n"
        f"helm install one {CHART} -f values.json --set replicas=1,sql.enabled=true,sql.superuserSecret=superuser,existingSecret=seshat\n"
        "until kubectl exec one-seshat-0 -- curl -f 127.0.0.1:9090/sql; do sleep 10; done; kubectl rollout status statefulset one-seshat")  # fmt: skip
    host = cluster.api(f"{CORE}/pods/one-seshat-0")["status"]["podIP"]
    with psycopg2.connect(host=host, user="postgres", password="for-the-owner") as session, pytest.raises(psycopg2.errors.OutOfMemory):
        session.cursor().execute("SELECT array_agg(repeat('x', 5000) || n) FROM generate_series(1, 1000000) AS n")
    assert redis.Redis(host, password=password).set("key", 1)
    assert run("kubectl get pod one-seshat-0 -o jsonpath={..restartCount}") == "0"
