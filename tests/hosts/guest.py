"""An emulated machine with Debian's kernel, Docker, containerd and a kubelet, in the network of hosts.py.

    the test, 10.77.0.254 ── guest, 10.78.0.2 ── pods, 10.88.0.0/24; Services, 10.96.0.0/24

It needs qemu-system-x86, and uses KVM if it can. build/image keeps its disk, which a test does not change.
"""

import contextlib
import itertools
import json
import shutil
import socket
import subprocess
from pathlib import Path

import pytest
from nodes import Process
from programs import need_from_conda
from waiting import eventually

from .hosts import ROUTER, ip
from .image import FOLDER, debian

ADDRESS, PATIENCE_S = "10.78.0.2", 900
INIT = f"""#!/bin/sh -e
export PATH=/usr/sbin:/usr/bin
hostname guest; mount --make-rshared /; mount -t cgroup2 none /sys/fs/cgroup; modprobe -a virtio_net br_netfilter overlay
ip link set lo up; ip link set eth0 up; ip address add {ADDRESS}/32 dev eth0; ip route add default via {ROUTER} dev eth0 onlink
echo nameserver {ROUTER} > /etc/resolv.conf
exec tini -- socat -t {PATIENCE_S} TCP-LISTEN:23,fork EXEC:sh,stderr
"""
KUBELET = {"apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration", "cgroupDriver": "cgroupfs", "clusterDNS": [ROUTER],
           "clusterDomain": "cluster.local", "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
           "authorization": {"mode": "AlwaysAllow"}, "runtimeRequestTimeout": "10m", "localStorageCapacityIsolation": False}  # fmt: skip
BRIDGE = {"cniVersion": "1.0.0", "name": "pods", "type": "bridge", "isDefaultGateway": True, "hairpinMode": True,
          "ipam": {"type": "host-local", "ranges": [[{"subnet": "10.88.0.0/24"}], [{"subnet": "fd88::/64"}]]}}  # fmt: skip
CONTAINERD = 'version = 2\n[plugins."io.containerd.grpc.v1.cri"]\nsandbox_image = "pause:test"\ncni = {bin_dir = "/usr/lib/cni"}'


def make_disk():
    """Returns the flags with which QEMU boots it."""
    if not shutil.which("qemu-system-x86_64"):
        pytest.skip("the guest needs qemu-system-x86")
    root = debian("bookworm", "docker.io", "linux-image-cloud-amd64", "containernetworking-plugins", "conntrack", "iproute2", "socat", "tini")
    disk = FOLDER / "guest.ext4"
    if not disk.exists() or (root / "start").read_text() != INIT:
        for program in "kubelet", "kube-proxy":
            shutil.copy(need_from_conda("kubernetes-server", program), root / "usr/bin")
        subprocess.run(["install", "/dev/stdin", root / "start"], input=INIT, text=True, check=True)
        subprocess.run(["mkfs.ext4", "-qF", "-d", root, f"{disk}.new", "20G"], check=True)
        Path(f"{disk}.new").rename(disk)
    return ["-kernel", root / "vmlinuz", "-initrd", root / "initrd.img", "-drive", f"file={disk},format=raw,if=virtio,snapshot=on",
            "-append", "root=/dev/vda rw init=/start console=ttyS0 quiet mitigations=off apparmor=0 net.ifnames=0 panic=-1"]  # fmt: skip


class Guest:
    """`images`: files for `docker load`, which appear as /dev/vdb and so on."""

    def __init__(self, network, boot_flags, *images):
        ip("tuntap add guest mode tap", "link set guest up", f"route add {ADDRESS} dev guest",
           *(f"route add {net} via {ADDRESS}" for net in ("10.88.0.0/24", "10.96.0.0/24")))  # fmt: skip
        drives = [word for file in images for word in ("-drive", f"file={file},format=raw,if=virtio,readonly=on")]
        # Some virtual machines have /dev/kvm without the processor's support. The guest does not boot with it.
        kvm = ["-accel", "kvm"] if {"vmx", "svm"} & set(Path("/proc/cpuinfo").read_text().split()) else []
        command = ["qemu-system-x86_64", *kvm, "-accel", "tcg", "-cpu", "Westmere", "-smp", 2, "-m", "6G", "-nographic", "-no-reboot", *boot_flags,
                   *drives, "-device", "virtio-rng-pci", "-nic", "tap,ifname=guest,script=no,downscript=no,model=virtio-net-pci"]  # fmt: skip
        self._qemu = network.cleanup.enter_context(Process(command, network.folder / "guest.log"))
        assert eventually(self._answers, PATIENCE_S, 1)

    def _answers(self):
        self._qemu.check()
        with contextlib.suppress(OSError):
            return self.run("echo yes")
        return False

    def run(self, script):
        with socket.create_connection((ADDRESS, 23), PATIENCE_S) as shell, shell.makefile() as output:
            shell.sendall(f"trap 'echo; echo ended' EXIT; set -e\n{script}\nprintf succeeded; exit\n".encode())
            text = "".join(itertools.takewhile("ended\n".__ne__, output))  # socat may keep the connection open
        assert text.endswith("succeeded\n"), f"{script}\n{text}"
        return text.removesuffix("succeeded\n")

    def start(self, command):
        """Its output goes to guest.log."""
        self.run(f"setsid {command} < /dev/null > /dev/console 2>&1 &")

    def start_docker(self):
        """Returns the value for DOCKER_HOST."""
        self.start(f"dockerd --log-level=warn --tls=false -H tcp://{ADDRESS}:2375 -H unix:///run/docker.sock")
        self.run("until docker version; do sleep 2; done; docker load < /dev/vdb")
        return f"tcp://{ADDRESS}:2375"

    def start_kubelet(self, kubeconfig):
        files = {"kubeconfig": kubeconfig, "kubelet.json": json.dumps(KUBELET), "cni/net.d/pods.conf": json.dumps(BRIDGE), "containerd/config.toml": CONTAINERD}
        for name, text in files.items():
            self.run(f"install -D /dev/null /etc/{name}; cat > /etc/{name} <<'END'\n{text}\nEND")
        self.start("containerd --log-level=warn")
        self.run("until ctr version; do sleep 2; done; for image in /dev/vd[b-z]; do ctr -n k8s.io images import $image; done")
        self.start("kubelet --kubeconfig=/etc/kubeconfig --config=/etc/kubelet.json")
        self.run("modprobe nf_conntrack")
        self.start("kube-proxy --kubeconfig=/etc/kubeconfig")
