"""A real control plane of Kubernetes, for pods on the hosts of hosts.py.

etcd, the API server and the controllers are the real programs. This file stands in for the scheduler, the kubelet and
CoreDNS. Without kube-proxy, the name of a Service resolves to one of its ready pods. Limits of resources have no effect.
"""

import base64
import contextlib
import json
import os
import random
import shutil
import signal
import subprocess
import threading
import time
import urllib.error
import urllib.request
from pathlib import Path

from nodes import Process
from waiting import eventually

from .cluster import OPENER, probe
from .hosts import ROUTER, Host

NAMESPACE, TOKEN, SERVER = "db", "only-for-this-test", f"https://{ROUTER}:6443"
CORE = f"api/v1/namespaces/{NAMESPACE}"
CONTROLLERS = "statefulset,job,cronjob,endpointslice,garbagecollector,pvc-protection,serviceaccount,disruption,persistentvolume-binder,root-ca-cert-publisher"


def resolver_of(namespace):
    return f"search {namespace}.svc.cluster.local svc.cluster.local cluster.local\noptions ndots:5"


def decoded(secret):
    return {key: base64.b64decode(value).decode() for key, value in secret["data"].items()}


class ControlPlane:
    """`programs`: the folders of etcd, kube-apiserver, kubectl and helm. DNS keeps the address of a pod for `stale_s`."""

    def __init__(self, network, programs):
        self.network, self.folder = network, network.folder
        self.pods, self.ready_addresses, self.stale_s, self._seen_at = {}, [], 0, {}
        self.environment = {"PATH": ":".join([*programs, os.environ["PATH"]]), "KUBECONFIG": str(self.folder / "kubeconfig"), "HOME": str(self.folder)}
        self._start_control_plane()
        self.ends = threading.Event()
        self._thread = threading.Thread(target=self._follow)
        self._thread.start()
        network.cleanup.callback(self._end)

    def start(self, *command):
        self.network.cleanup.enter_context(Process(command, self.folder / f"{command[0]}.log", env=self.environment, cwd=self.folder))

    def _start_control_plane(self):
        self.run(f"openssl genrsa -out key; echo {TOKEN},admin,1,system:masters > tokens; kubectl config set-credentials test --token {TOKEN}\n"
                 f"kubectl config set-cluster test --server {SERVER} --insecure-skip-tls-verify\n"
                 f"kubectl config set-context test --cluster test --user test --namespace {NAMESPACE}; kubectl config use-context test")  # fmt: skip
        self.start("etcd", "--unsafe-no-fsync", "--log-level=error")
        self.start("kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--cert-dir=.", "--token-auth-file=tokens", f"--advertise-address={ROUTER}",
                   "--service-account-key-file=key", "--service-account-signing-key-file=key", "--service-account-issuer=test",
                   "--service-cluster-ip-range=10.96.0.0/24", "--authorization-mode=RBAC", "--kubelet-preferred-address-types=InternalIP")  # fmt: skip
        self.run("until kubectl get --raw /readyz; do sleep 0.5; done")
        self.start("kube-controller-manager", "--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0", "--root-ca-file=apiserver.crt", f"--controllers={CONTROLLERS}")
        self.api("api/v1/namespaces", "POST", {"metadata": {"name": NAMESPACE, "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}})
        assert eventually(lambda: self.api(f"{CORE}/serviceaccounts/default"), 60, 0.2)

    def _end(self):
        self.ends.set()
        for thread in self._thread, *self.pods.values():
            thread.join()

    def run(self, script, timeout_s=180):
        """Runs helm and kubectl in a shell, and returns their output."""
        done = subprocess.run(["bash", "-ec", script], env=self.environment, cwd=self.folder, capture_output=True, text=True, timeout=timeout_s, check=False)
        assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}"
        return done.stdout

    def api(self, path, method="GET", body=None):
        """None: the object is gone, or was replaced."""
        kind = "merge-patch+json" if method == "PATCH" else "json"
        request = urllib.request.Request(f"{SERVER}/{path}", body and json.dumps(body).encode(), method=method,
                                         headers={"Authorization": f"Bearer {TOKEN}", "Content-Type": f"application/{kind}"})  # fmt: skip
        try:
            with OPENER.open(request) as reply:
                return json.load(reply)
        except urllib.error.HTTPError as error:
            assert error.code in (404, 409), error.read()
            return None

    def _follow(self):
        while not self.ends.wait(0.3):
            self._run_pods()
            self._publish_names()

    def _run_pods(self):
        """A kubelet does this."""

    def _publish_names(self):
        names, ready = {}, []
        for part in self.api(f"apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices")["items"]:
            service = f"{part['metadata']['labels']['kubernetes.io/service-name']}.{NAMESPACE}.svc.cluster.local"
            for endpoint in filter(lambda each: each["conditions"]["ready"], part["endpoints"] or []):
                if "hostname" in endpoint:
                    names[f"{endpoint['hostname']}.{service}"] = endpoint["addresses"][0]
                else:
                    ready += [address for address in endpoint["addresses"] if address not in ready]  # a pod may be in two Services
                    names[service] = random.choice(ready)
        for name, (address, seen_at) in self._seen_at.items():
            if names.get(name) != address and time.monotonic() < seen_at + self.stale_s:
                names[name] = None
        self._seen_at |= {name: (address, time.monotonic()) for name, address in names.items() if address}
        self.network.dns.names = {name: self._seen_at[name][0] for name in names} | {"kubernetes.default.svc.cluster.local": "10.96.0.1"}
        self.ready_addresses = ready


class Kubernetes(ControlPlane):
    """Runs the pods on hosts."""

    def __init__(self, network, image, programs):
        self.image = image
        super().__init__(network, programs)
        self.api("api/v1/nodes", "POST", {"metadata": {"name": "machine"}})

    def pod(self, name):
        """Returns the newest pod with this name."""
        return [pod for pod in list(self.pods.values()) if pod.name == name][-1]

    def _run_pods(self):
        for found in self.api(f"{CORE}/pods")["items"]:
            uid, name = found["metadata"]["uid"], found["metadata"]["name"]
            # A pod that is deleted before it is bound vanishes at once, and must not start.
            binding = {"metadata": {"name": name, "uid": uid}, "target": {"name": "machine"}}
            if uid not in self.pods and self._has_volumes(found) and self.api(f"{CORE}/pods/{name}/binding", "POST", binding):
                self.pods[uid] = Pod(self, found)
            if uid in self.pods and "deletionTimestamp" in found["metadata"]:
                self.pods[uid].is_deleted = True

    def claim(self, volume):
        return self.api(f"{CORE}/persistentvolumeclaims/{volume['persistentVolumeClaim']['claimName']}")

    def _has_volumes(self, pod):
        claims = [self.claim(volume) for volume in pod["spec"]["volumes"] if "persistentVolumeClaim" in volume]
        return all(claim and "deletionTimestamp" not in claim["metadata"] for claim in claims)


class Pod(threading.Thread):
    """Runs the containers and probes of one pod, and reports its status."""

    def __init__(self, cluster, found):
        super().__init__(name=found["metadata"]["name"])
        self._cluster, self._spec, self._uid = cluster, found["spec"], found["metadata"]["uid"]
        self._container, self.is_deleted, self.server = found["spec"]["containers"][0], False, None
        self.host = Host(cluster.network, self.name, resolver_of(NAMESPACE))
        self.volumes = {volume["name"]: self.mount(volume) for volume in self._spec["volumes"]}
        self.start()

    def mount(self, volume):
        folder, files = self.host.folder / volume["name"], {}
        if "persistentVolumeClaim" in volume:
            folder = self._cluster.folder / self._cluster.claim(volume)["metadata"]["uid"]
        elif "configMap" in volume:
            files = self._cluster.api(f"{CORE}/configmaps/{volume['configMap']['name']}")["data"]
        elif "secret" in volume:
            files = self._secret(volume["secret"]["secretName"])
        folder.mkdir(exist_ok=True)
        shutil.chown(folder, group=self._spec["securityContext"]["fsGroup"])
        folder.chmod(0o2775)
        for name, text in files.items():
            (folder / name).write_text(text)
            (folder / name).chmod((volume.get("secret") or volume["configMap"])["defaultMode"])
        return folder

    def _secret(self, name):
        return decoded(self._cluster.api(f"{CORE}/secrets/{name}"))

    def _command(self, words=None):
        container, variables = self._container, {"HOSTNAME": self.name}
        for source in container.get("envFrom", []):
            variables |= self._secret(source["secretRef"]["name"])
        for variable in container["env"]:  # the pod's own fields stay empty
            secret = variable["valueFrom"].get("secretKeyRef")
            variables[variable["name"]] = self._secret(secret["name"])[secret["key"]] if secret else ""
        image, mounts = self._cluster.image, {each["mountPath"]: self.volumes[each["name"]] for each in container["volumeMounts"]}
        return image.command(words or container.get("command", image.config["Entrypoint"]) + container.get("args", []), variables, mounts)

    def exec(self, script):
        """Does what `kubectl exec` does, and returns the output."""
        done = self.host.run(*self._command(["sh", "-ec", script]))
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def _report(self, phase, is_ready=False):
        condition = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": time.strftime("%FT%TZ", time.gmtime())}
        status = {"phase": phase, "podIP": self.host.ip, "podIPs": [{"ip": self.host.ip}], "conditions": [condition]}
        self._cluster.api(f"{CORE}/pods/{self.name}/status", "PATCH", {"status": status})

    def _sleep(self, seconds, or_until=lambda: False):
        """Returns False if the pod must end, or the condition is true."""
        return not eventually(lambda: self.is_deleted or self._cluster.ends.is_set() or or_until(), seconds, 0.05)

    def _passes(self, settings):
        if "exec" in settings:
            return self.host.run(*self._command(settings["exec"]["command"])).returncode == 0
        port = next(each["containerPort"] for each in self._container["ports"] if each["name"] == settings["httpGet"]["port"])
        return probe(f"{settings['httpGet']['scheme'].lower()}://{self.host.ip}:{port}{settings['httpGet']['path']}", settings["timeoutSeconds"])

    def _probe_until_exit(self):
        probes = {kind: self._container[kind] for kind in ("readinessProbe", "livenessProbe") if kind in self._container}
        failures, seconds = dict.fromkeys(probes, 0), 0
        self._report("Running", is_ready := not probes)
        while self._sleep(1, or_until=lambda: not self.server.runs()):
            seconds += 1
            for kind in (kind for kind in probes if seconds % probes[kind]["periodSeconds"] == 0):
                failures[kind] = 0 if self._passes(probes[kind]) else failures[kind] + 1
                has_failed = failures[kind] >= probes[kind]["failureThreshold"]
                if kind == "livenessProbe" and has_failed:
                    self._terminate()
                if kind == "readinessProbe" and (has_failed if is_ready else not failures[kind]):
                    self._report("Running", is_ready := not is_ready)

    def _terminate(self):
        if "lifecycle" in self._container and self.server.runs():
            self.host.run(*self._command(self._container["lifecycle"]["preStop"]["exec"]["command"]))
        pid = self.server.process.pid
        with contextlib.suppress(OSError, ValueError):  # it has ended
            os.kill(int(Path(f"/proc/{pid}/task/{pid}/children").read_text()), signal.SIGTERM)
        self.server.process.wait(self._spec["terminationGracePeriodSeconds"])

    def run(self):
        self.server = Process([self.host.enter, *self._command()], self.host.folder / f"{self.name}.log")
        restarts = True
        while restarts:
            self.server.start()
            self._probe_until_exit()
            self._report("Running")
            restarts = self._spec["restartPolicy"] == "Always" and self._sleep(3)
        if self._cluster.ends.is_set():
            return self.server.kill()
        self._terminate()
        self.host.unplug()
        self._report("Succeeded" if self.server.process.returncode == 0 else "Failed")
        self._sleep(float("inf"))
        self._cluster.api(f"{CORE}/pods/{self.name}", "DELETE", {"gracePeriodSeconds": 0, "preconditions": {"uid": self._uid}})
