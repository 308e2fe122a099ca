"""Backups in buckets, with the rights and commands of docs/backup.md. Debian's rclone is also that of the image."""

import base64
import hmac
import json
import os
import re
import select
import shutil
import ssl
import subprocess
import time
import urllib.parse
from pathlib import Path

import pytest
from backups import client, done, refused, seshat
from nodes import HOST, SESHAT, Process
from ports import free_port
from programs import need_node
from waiting import eventually

from .buckets import S3, Google, Relay, serve

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs/backup.md").read_text()
EVERY = "--once", "--every", "1s"
pytestmark = pytest.mark.skipif(not shutil.which("rclone"), reason="rclone is not installed")


def rights_of(scheme):
    """Returns the least rights, and the one for --keep."""
    least, delete = re.search(rf"^\| `{scheme}://` \|(.*)\|(.*)\|$", PAGE, re.MULTILINE).groups()
    return re.findall("`(.*?)`", least), delete.strip(" `")


class Storage:
    def __init__(self, scheme, folder, cleanup, monkeypatch):
        self._folder, self._cleanup, self._set, self.url = folder, cleanup, monkeypatch.setenv, f"{scheme}://bucket/kv"
        self.relay = cleanup.enter_context(serve(Relay, cuts={"up": 0, "down": 0}))
        self._endpoint, (self.rights, self._delete), self.objects, self.parts = f"http://{HOST}:{self.relay.server_port}", rights_of(scheme), {}, {}
        self._set("RCLONE_CONFIG", str(folder / "rclone.conf"))
        self.relay.target_port = getattr(self, f"_start_{scheme}")()

    def allow_deletes(self):
        self.rights.append(self._delete)
        if self.url.startswith("azure"):
            self._sign()

    def _serve(self, handler):
        return self._cleanup.enter_context(serve(handler, rights=self.rights, objects=self.objects, parts=self.parts)).server_port

    def _start_s3(self):
        for variable in {"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b", "RCLONE_S3_ENDPOINT": self._endpoint}.items():
            self._set(*variable)
        return self._serve(S3)

    def _start_gs(self):
        key = subprocess.check_output(["openssl", "genrsa"], text=True)
        (self._folder / "key.json").write_text(json.dumps({"type": "service_account", "private_key": key, "token_uri": f"{self._endpoint}/token"}))
        self._set("GOOGLE_APPLICATION_CREDENTIALS", str(self._folder / "key.json"))
        self._set("RCLONE_GCS_ENDPOINT", f"{self._endpoint}/storage/v1/")
        return self._serve(Google)

    def _start_azure(self):
        need_node()
        port, modules, key = free_port(), ROOT / "build/servers/azurite", base64.b64encode(b"key").decode()
        if not (program := modules / "node_modules/.bin/azurite-blob").exists():
            subprocess.run(["npm", "install", "--prefix", modules, "--no-audit", "--no-fund", "--ignore-scripts", "azurite@3"], check=True)
        self._set("AZURITE_ACCOUNTS", f"account:{key}")
        server = self._cleanup.enter_context(Process([program, "--blobPort", port, "--inMemoryPersistence", "--disableTelemetry", "--skipApiVersionCheck"],
                                                     self._folder / "azurite.log", cwd=self._folder))  # fmt: skip
        assert eventually(lambda: "listens" in server.log.read_text(), 120)
        query = {"sp": "c", "ss": "b", "srt": "c", "se": "2099-01-01T00:00:00Z", "sv": "2018-11-09", "restype": "container"}
        query["sig"] = sign("account", "c", "b", "c", "", query["se"], "", "", query["sv"], "")
        subprocess.run(["curl", "-fsS", "-X", "PUT", f"http://{HOST}:{port}/account/bucket?{urllib.parse.urlencode(query)}"], check=True)
        self._sign()
        return port

    def _sign(self):
        """Makes a shared access signature for the container."""
        rights = "".join(letter for letter in "rwdl" if letter in self.rights)
        query = {"sp": rights, "se": "2099-01-01T00:00:00Z", "sv": "2018-11-09", "sr": "c"}
        signature = sign(rights, "", query["se"], "/blob/account/bucket", "", "", "", query["sv"], "c", *[""] * 6)
        self._set("RCLONE_AZUREBLOB_SAS_URL", f"{self._endpoint}/account/bucket?{urllib.parse.urlencode(query | {'sig': signature})}")


def sign(*lines):
    return base64.b64encode(hmac.digest(b"key", "\n".join(lines).encode(), "sha256")).decode()


@pytest.fixture
def open_storage(folder, cleanup, monkeypatch):
    return lambda scheme: Storage(scheme, folder, cleanup, monkeypatch)


def fill(cluster, size_mb):
    node = cluster.await_writer()
    with client(node.port) as call:
        for number in range(size_mb * 20):
            call("SET", number, os.urandom(50_000))
    return node


def await_next_backup():
    second = int(time.time())
    assert eventually(lambda: time.time() > second + 1)


@pytest.mark.waits
@pytest.mark.parametrize("size_mb", [2, pytest.param(70, marks=pytest.mark.long)])
@pytest.mark.parametrize("scheme", ["s3", "gs", pytest.param("azure", marks=pytest.mark.long)])
def test_the_least_rights_and_broken_connections(start_cluster, open_storage, scheme, size_mb):
    cluster, storage = start_cluster(1), open_storage(scheme)
    cluster.await_newest_version()
    done(cluster.await_writer().seshat("backup", storage.url, *EVERY, "--keep", "all"))
    node = fill(cluster, size_mb)
    assert "last backup: " in done(node.seshat("status"))
    storage.relay.cuts = {"up": 2, "down": 3}
    await_next_backup()
    rotation = node.seshat("backup", storage.url, *EVERY, "--keep", 1)
    assert rotation.returncode == 6 and "The newest backup is complete" in rotation.stderr
    assert f": {size_mb * 20:,} keys" in done(seshat("backup", "verify", storage.url))
    assert storage.relay.cuts == {"up": 0, "down": 0}
    storage.allow_deletes()
    assert done(node.seshat("backup", storage.url, "--once", "--every", "1h", "--keep", 1)).count("deleted") == 1


def test_a_refused_upload_is_not_repeated_with_other_nodes(start_cluster, open_storage):
    node, storage = fill(start_cluster(3), 1), open_storage("s3")
    storage.rights.remove("s3:GetObject")  # rclone checks an object after its upload
    assert refused(node.seshat("backup", storage.url, *EVERY)).count("rclone has failed") == len(storage.objects) == 1


def test_a_server_with_a_private_authority(start_cluster, open_storage, folder, cleanup, monkeypatch):
    node, storage, tls = fill(start_cluster(1), 1), open_storage("s3"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    subprocess.run(f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=s3 -addext subjectAltName=IP:{HOST} -keyout tls.key -out tls.crt".split(),
                   cwd=folder, capture_output=True, check=True)  # fmt: skip
    tls.load_cert_chain(folder / "tls.crt", folder / "tls.key")
    server = cleanup.enter_context(serve(S3, tls, rights=storage.rights, objects=storage.objects, parts=storage.parts))
    monkeypatch.setenv("RCLONE_S3_ENDPOINT", f"https://{HOST}:{server.server_port}")
    monkeypatch.setenv("AWS_CA_BUNDLE", str(folder / "tls.crt"))
    monkeypatch.setenv("SSL_CERT_FILE", "/etc/ssl/certs/ca-certificates.crt")  # as the archive does
    done(node.seshat("backup", f"{storage.url}/file"))
    assert ": 20 keys" in done(seshat("backup", "verify", f"{storage.url}/file"))


def test_a_killed_backup_leaves_no_object(start_cluster, open_storage, folder):
    node, storage = fill(start_cluster(1), 12), open_storage("s3")
    slow = {"RCLONE_S3_CHUNK_SIZE": "5M", "RCLONE_BWLIMIT": "2M", "RCLONE_BUFFER_SIZE": "0"}
    with Process([SESHAT, "backup", f"{storage.url}/file", "--addr", f"{HOST}:{node.port}"], folder / "log", env=os.environ | slow) as backup:
        assert eventually(lambda: storage.parts, 60)
        rclone = os.pidfd_open(int(Path("/proc/{0}/task/{0}/children".format(backup.process.pid)).read_text()))
    assert select.select([rclone], [], [], 60)[0] and not storage.objects


def test_the_page_encrypts_backups(start_cluster, open_storage, folder):
    node, storage = fill(start_cluster(1), 1), open_storage("s3")
    storage.relay.cuts["down"] = 1
    script = next(block for block in re.findall(r"```sh\n(.*?)```", PAGE, re.DOTALL) if "crypt" in block)
    script = f'seshat() {{ {SESHAT} "$@"; }}\n{script}! RCLONE_CONFIG_VAULT_PASSWORD=$(rclone obscure wrong) seshat backup verify rclone://vault'
    output = done(subprocess.run(["bash", "-ec", script], cwd=folder, env=os.environ | {"SESHAT_ADDR": f"{HOST}:{node.port}"}, capture_output=True, text=True))
    assert output.count(": 20 keys") == 2
    assert [data[:6] for data in storage.objects.values()] == [b"RCLONE"]
