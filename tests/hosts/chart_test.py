"""The image, and the Helm chart under a real control plane (kubernetes.py)."""

import contextlib
import re
import shutil
import socket
import subprocess

import pytest
import redis
import yaml
from nodes import SESHAT
from programs import need_from_conda
from waiting import eventually

from .cluster import Writer
from .hosts import Host
from .image import ROOT
from .kubernetes import CORE, Kubernetes, decoded, resolver_of

CHART = ROOT / "scripts/deploy/chart"
CONFIG = "--config /etc/seshat/seshat.toml"


@pytest.fixture
def cluster(image, programs, network):
    return Kubernetes(network, image, programs)


def helm(cluster, values):
    cluster.run(f"helm upgrade --install seshat {CHART} --reuse-values --set '{values}'; kubectl rollout status statefulset seshat")


def await_nodes(cluster, count):
    cluster.run(f"kubectl wait statefulset seshat --for jsonpath={{.status.readyReplicas}}={count} --timeout 2m")
    assert eventually(lambda: len(cluster.ready_addresses) == count)
    assert cluster.pod("seshat-0").exec(f"seshat members {CONFIG}").count(" active ") == count


def replace_pods(cluster, command, names):
    old = {name: cluster.pod(name) for name in names}
    cluster.run(command)
    assert eventually(lambda: all(cluster.pod(name) is not pod for name, pod in old.items()), 60, 0.1)
    cluster.run(f"kubectl wait pod {' '.join(names)} --for condition=Ready --timeout 2m")


def restart_all(cluster, count=3):
    # A rollout may replace a pod at the same time, and kubectl could then wait for the new one to end.
    replace_pods(cluster, "kubectl delete pod --wait=false --selector app.kubernetes.io/instance=seshat", [f"seshat-{number}" for number in range(count)])


def password_of(cluster):
    return decoded(cluster.api(f"{CORE}/secrets/seshat"))["password"]


def render(values):
    return subprocess.check_output([need_from_conda("kubernetes-helm", "helm"), "template", "seshat", CHART, "--namespace=db", "--set", values])


def test_a_label_that_is_no_string_is_refused():
    render("commonLabels.cost=low")
    with pytest.raises(subprocess.CalledProcessError):
        render("commonLabels.cost=1234")


def test_the_values_of_a_site_reach_all_pods_but_no_selector():
    values = ("commonLabels.team=shop,podLabels.tier=data,podSecurityContext.runAsUser=null,serviceAccount.create=true,backup.to=s3://bucket/kv,"
              "networkPolicy.enabled=true,monitoring.enabled=true,tls.clients.secret=tls,extraVolumes[0].name=wal,livenessProbe.periodSeconds=77,"
              "backup.extraArgs={--archive,/mnt/wal}")  # fmt: skip
    objects = [each for each in yaml.safe_load_all(render(values)) if each]
    assert all(each["metadata"]["labels"]["team"] == "shop" and "shop" not in str(each.get("spec", {}).get("selector")) for each in objects)
    specs = {each["metadata"]["name"]: each["spec"].get("jobTemplate", each)["spec"] for each in objects if each["kind"].endswith(("Set", "Job"))}
    assert len(specs) == 4
    for name, spec in specs.items():
        pod, is_hook = spec["template"]["spec"], name not in ("seshat", "seshat-backup")
        assert spec["template"]["metadata"]["labels"]["tier"] == "data" and "runAsUser" not in pod["securityContext"]
        assert (pod.get("serviceAccountName") == "seshat") == ({"name": "wal"} in pod.get("volumes", [])) == (not is_hook)
    assert specs["seshat"]["template"]["spec"]["containers"][0]["livenessProbe"]["periodSeconds"] == 77
    assert specs["seshat-backup"]["podFailurePolicy"]["rules"][0]["onExitCodes"]["values"] == [6]
    assert " --archive /mnt/wal " in " ".join(specs["seshat-backup"]["template"]["spec"]["containers"][0]["args"])
    (scrape,) = next(each for each in objects if each["kind"] == "PodMonitor")["spec"]["podMetricsEndpoints"]
    assert (scrape["scheme"], scrape["basicAuth"]["password"]["name"]) == ("https", "seshat-prometheus")


def test_a_deployment_archives_the_feed_in_place_of_the_job():
    objects = yaml.safe_load_all(render("backup.to=/backups,backup.claim=disk,backup.feed=2gb"))
    (backup,) = (each for each in objects if each and each["metadata"]["name"] == "seshat-backup")
    pod = backup["spec"]["template"]
    assert backup["kind"] == "Deployment" and backup["spec"]["selector"]["matchLabels"].items() <= pod["metadata"]["labels"].items()
    assert " ".join(pod["spec"]["containers"][0]["args"]).startswith("backup /backups --every 1h --feed 2gb --keep 24 ")
    assert {"name": "backups", "mountPath": "/backups"} in pod["spec"]["containers"][0]["volumeMounts"]


def test_the_chart_renders_valid_settings_and_alerts(folder):
    values = r"replicas=5,shards=4,monitoring.enabled=true,backup.to=s3://bucket/kv,settings.raft\.max_log_size_bytes=900000000"
    text = render(values)
    assert render(values) == text
    objects = {each["kind"]: each for each in yaml.safe_load_all(text) if each and each["metadata"]["name"] == "seshat"}
    (folder / "seshat.toml").write_text(objects["ConfigMap"]["data"]["seshat.toml"])
    (folder / "alerts.yaml").write_text(yaml.safe_dump(objects["PrometheusRule"]["spec"]))
    subprocess.run([SESHAT, "--config=seshat.toml", "--id=5", "--cluster.secret=only-for-this-test", "--check-config"], cwd=folder, check=True)
    subprocess.run(["promtool", "check", "rules", "alerts.yaml"], cwd=folder, check=True)
    assert 'up{job="db/seshat"}' in (folder / "alerts.yaml").read_text()
    last_release = re.search(r"^## (\S+) \(\d", (CHART.parents[2] / "docs/changelog.md").read_text(), re.MULTILINE)[1]
    assert yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"] == last_release


@pytest.mark.long
@pytest.mark.parametrize("password", ["", "secret"])
def test_the_image_serves_other_hosts_only_with_a_password(image, network, password):
    host = Host(network, "container")
    (host.folder / "data").mkdir()
    shutil.chown(host.folder / "data", 10001)
    variables, mounts = {"SESHAT_CLIENT_REQUIREPASS": password}, {"/var/lib/seshat": host.folder / "data"}
    node = host.start(*image.command(image.config["Entrypoint"], variables, mounts))
    assert eventually(lambda: "ready for clients" in node.log.read_text())
    host.run(*image.command(image.config["Healthcheck"]["Test"][1:], variables, mounts)).check_returncode()
    assert ("without a password" in node.log.read_text()) == (not password)
    if password:
        assert redis.Redis(host.ip, password=password).set("key", 1)
    else:
        # As in Redis, the refusal arrives before any request. The pool of redis-py may then drop the connection unread.
        with socket.create_connection((host.ip, 6379), timeout=10) as client:
            assert re.fullmatch(rb"-DENIED .*requirepass.*\r\n", client.makefile("rb").read())


@pytest.mark.long
@pytest.mark.parametrize("shards", [1, 4])
def test_the_life_of_a_cluster(cluster, shards):
    writers = []

    @contextlib.contextmanager
    def under_load(step, count, max_pause_s=2):
        with contextlib.ExitStack() as stack:
            writers.extend(stack.enter_context(Writer(lambda: cluster.ready_addresses, password=password_of(cluster))) for _ in range(4))
            yield
            await_nodes(cluster, count)
        pause_s = max(writer.longest_pause_s() for writer in writers[-4:])
        print(f"\n  {step}: {sum(len(writer.keys) for writer in writers[-4:])} writes, longest pause {pause_s:.2f} s", end="")
        assert pause_s <= max_pause_s, [writer.errors for writer in writers[-4:]]

    helm(cluster, f"shards={shards}")
    await_nodes(cluster, 3)
    for step, count in {"3 to 5 nodes": 5, "5 to 3 nodes": 3, "3 to 4 nodes, with an old volume": 4, "4 to 3 nodes": 3}.items():
        with under_load(step, count):
            helm(cluster, f"replicas={count}")
    with under_load("a lost volume", 3):
        cluster.pod("seshat-0").server.kill()
        replace_pods(cluster, "kubectl delete pvc/data-seshat-0 pod/seshat-0", ["seshat-0"])
    assert "joined the cluster" in cluster.pod("seshat-0").server.log.read_text()
    cluster.stale_s = 30
    with under_load("an update with new addresses and stale DNS", 3):
        helm(cluster, r"settings.client\.slowlog_max_entries=64")
    assert writers[0].connect().config_get("slowlog-max-len") == {"slowlog-max-len": "64"}
    cluster.stale_s = 5
    with under_load("a restart of all", 3, max_pause_s=60):
        restart_all(cluster)
    for writer in writers:
        writer.check_keys()

    client = Host(cluster.network, "shop", resolver_of("shop"))
    redis_cli = ["redis-cli", "--no-auth-warning", "-a", password_of(cluster), "-h"]
    master = client.run(*redis_cli, "seshat.db.svc", "SENTINEL", "get-master-addr-by-name", "mymaster").stdout.split()[0]
    assert client.run(*redis_cli, master, "SET", "key", 1).stdout == "OK\n"


@pytest.mark.long
def test_the_page_replaces_the_secret_and_enlarges_the_volumes(cluster):
    blocks = re.findall(r"```sh\n(.*?)```", (ROOT / "docs/kubernetes.md").read_text(), re.DOTALL)
    cluster.api("apis/storage.k8s.io/v1/storageclasses", "POST", {"metadata": {"name": "disk"}, "provisioner": "none", "allowVolumeExpansion": True})
    for number in range(3):
        volume = {"capacity": {"storage": "20Gi"}, "accessModes": ["ReadWriteOnce"], "storageClassName": "disk", "hostPath": {"path": "/unused"}}
        cluster.api("api/v1/persistentvolumes", "POST", {"metadata": {"name": f"disk-{number}"}, "spec": volume})
    helm(cluster, "storage.className=disk")
    await_nodes(cluster, 3)
    old = cluster.pod("seshat-0").exec("echo $SESHAT_CLUSTER_SECRET")
    with Writer(lambda: cluster.ready_addresses, password=password_of(cluster)) as writer:
        for word, restarts in ("orphan", 0), ("cluster-secret", 3):
            cluster.run(f"cd {ROOT}\n" + next(block for block in blocks if word in block) + "kubectl rollout status statefulset seshat", 400)
            await_nodes(cluster, 3)
            assert [pod.name for pod in cluster.pods.values()].count("seshat-2") == 1 + restarts
    writer.check_keys()
    assert writer.longest_pause_s() <= 2
    assert old.strip() not in cluster.pod("seshat-0").exec("echo $SESHAT_CLUSTER_SECRET")
    assert cluster.run("kubectl get pvc,statefulset -o jsonpath={..requests.storage}").split() == ["200Gi"] * 4


@pytest.mark.long
def test_the_password_changes_while_clients_write(cluster):
    helm(cluster, "replicas=3")
    await_nodes(cluster, 3)
    old, new = password_of(cluster), "a-new-password"

    def client(password):
        return redis.Redis(cluster.ready_addresses[0], password=password)

    client(old).execute_command("ACL SETUSER", "default", ">" + new)
    with Writer(lambda: cluster.ready_addresses, password=new) as writer:
        cluster.run(f"kubectl patch secret seshat --patch 'stringData: {{password: {new}}}'\n"
                    "kubectl rollout restart statefulset seshat; kubectl rollout status statefulset seshat")  # fmt: skip
        helm(cluster, "replicas=3")
        await_nodes(cluster, 3)
        client(new).execute_command("ACL SETUSER", "default", "<" + new)
    writer.check_keys()
    assert password_of(cluster) == new and client(new).ping()
    with pytest.raises(redis.RedisError, match="invalid username-password"):
        client(old).ping()


@pytest.mark.long
def test_a_node_that_left_while_it_was_down_and_a_lost_majority(cluster):
    helm(cluster, "replicas=4")
    await_nodes(cluster, 4)
    cluster.run(f"helm upgrade seshat {CHART} --reuse-values --set replicas=3 --no-hooks; kubectl wait pod seshat-3 --for delete")
    cluster.pod("seshat-1").exec(f"seshat leave 4 {CONFIG}; redis-cli SET key value; redis-cli GET key")
    helm(cluster, "replicas=4")
    await_nodes(cluster, 4)
    cluster.pod("seshat-3").exec("test -e data.removed/rocksdb")

    cluster.run(f"helm upgrade seshat {CHART} --reuse-values --set maintenance=true")
    restart_all(cluster, 4)
    for number in range(3):
        cluster.pod(f"seshat-{number}").exec("mv data data.lost")
    cluster.pod("seshat-3").exec("seshat recover --data-dir data --yes")
    cluster.run(f"helm upgrade seshat {CHART} --reuse-values --set maintenance=false")
    restart_all(cluster, 4)
    await_nodes(cluster, 4)
    assert cluster.pod("seshat-0").exec("redis-cli GET key") == "value\n"


@pytest.mark.long
def test_tls_sql_backups_and_a_restore(cluster):
    for secret, names in {"clients": "DNS:seshat.db.svc,DNS:*.seshat-nodes.db.svc", "peers": "DNS:seshat-node"}.items():
        cluster.run(f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN={secret} -addext 'subjectAltName={names}' -keyout tls.key -out tls.crt\n"
                    f"kubectl create secret generic {secret} --from-file tls.key --from-file tls.crt --from-file ca.crt=tls.crt")  # fmt: skip
    claim = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
    cluster.api(f"{CORE}/persistentvolumeclaims", "POST", {"metadata": {"name": "backups"}, "spec": claim})
    cluster.run("kubectl create secret generic rclone --from-literal RCLONE_CONFIG_DISK_TYPE=local")
    url, redis_cli = "rclone://disk//backups/kv", "redis-cli --tls --cacert /etc/seshat-clients/ca.crt"
    cluster.run("kubectl create secret generic superuser --from-literal=password=for-the-owner")
    for kind in "PodMonitor", "PrometheusRule":
        version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}}
        spec = {"group": "monitoring.coreos.com", "scope": "Namespaced", "names": {"kind": kind, "plural": f"{kind.lower()}s"}, "versions": [version]}
        cluster.api("apis/apiextensions.k8s.io/v1/customresourcedefinitions", "POST", {"metadata": {"name": f"{kind.lower()}s.{spec['group']}"}, "spec": spec})
    cluster.run("kubectl wait crd --all --for condition=Established")
    helm(cluster, f"replicas=4,monitoring.enabled=true,sql.enabled=true,sql.superuserSecret=superuser,tls.clients.secret=clients,tls.peers.secret=peers,backup.to={url},backup.claim=backups,backup.secret=rclone")
    helm(cluster, "replicas=3")
    await_nodes(cluster, 3)
    cluster.pod("seshat-1").exec("PGPASSWORD=for-the-owner psql -h seshat.db.svc -U postgres -c \"CREATE USER shop PASSWORD 'for-the-shop'\" -c 'CREATE DATABASE shop OWNER shop'\n"
                                 f"export PGPASSWORD=for-the-shop; {redis_cli} SET key value\n"
                                 "psql -h seshat.db.svc -U shop -c 'CREATE TABLE t AS SELECT 42'")  # fmt: skip
    scraped = cluster.pod("seshat-1").exec('curl -f --cacert /etc/seshat-clients/ca.crt -u "seshat-metrics:$METRICS_PASSWORD" https://seshat.db.svc:9090/metrics\n'
                                           f'{redis_cli} --user seshat-metrics --pass "$METRICS_PASSWORD" FLUSHALL; seshat status')  # fmt: skip
    assert "raft_is_leader" in scraped and "NOPERM" in scraped
    cluster.run("kubectl create job now --from cronjob/seshat-backup; kubectl wait job now --for condition=Complete --timeout 2m")

    cluster.run(f"helm upgrade seshat {CHART} --reuse-values --set maintenance=true")
    restart_all(cluster)
    for number in range(3):
        cluster.pod(f"seshat-{number}").exec("mv data data.lost")
    cluster.pod("seshat-0").exec(f"seshat restore {url} --data-dir data --id 1")
    cluster.run("helm rollback seshat")
    restart_all(cluster)
    await_nodes(cluster, 3)
    assert cluster.pod("seshat-2").exec(f"{redis_cli} GET key; PGPASSWORD=for-the-shop psql -h seshat.db.svc -U shop -Atc 'TABLE t'") == "value\n42\n"
    assert cluster.pod("seshat-2").exec("PGPASSWORD=for-the-owner psql -h seshat-sql.db.svc -U postgres -d shop -Atc 'TABLE t'") == "42\n"
