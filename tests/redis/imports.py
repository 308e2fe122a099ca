"""Copies the keys of running Redis servers with `seshat import`: with TLS, passwords, users and databases."""

import os
import shutil
import subprocess

from claims import claim
from ports import free_port

from .dump import Content, call_all, run_seshat

CERTIFICATES = os.path.join(os.path.dirname(os.path.abspath(__file__)), "../clients/certificates.sh")
KEYS = 3000
READER = ["ACL", "SETUSER", "reader", "on", ">p@ss/word", "~*", "+@read", "+@connection", "+info"]
BLIND = ["ACL", "SETUSER", "blind", "on", ">secret", "~*", "+@read", "+@connection", "+info", "-pttl", "-pexpiretime"]


def why_no_tls():
    """None if Redis can be tested with TLS."""
    if not shutil.which("openssl"):
        return "there is no openssl"
    usage = subprocess.run(["redis-cli", "--help"], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    if "--cacert" not in usage.stdout:
        return "redis-cli was built without TLS"
    return None


class ImportTest:
    """`start_redis` and `start_seshat` take a directory and options."""

    def __init__(self, run, servers, binary, start_redis, start_seshat):
        self.run, self.servers, self.binary = run, servers, binary
        self.start_redis, self.start_seshat = start_redis, start_seshat
        self.target = self.started(start_seshat)

    def started(self, start, *options, password=None):
        self.servers.append(start(self.run.place("server"), *options, password=password))
        return self.servers[-1].port

    def import_keys(self, url, *flags, **variables):
        call_all(self.target, [["FLUSHALL"]])
        return run_seshat(self.binary, "import", url, "--into", f"127.0.0.1:{self.target}", *flags, **variables)

    def check_copied(self, what, expected, done):
        code, output = done
        claim(code == 0, f"{what} is imported", [output] if code else [])
        expected.compare(self.run, what, self.target)

    def check_refused(self, what, text, done):
        code, output = done
        fine = code != 0 and text in output and "p@ss" not in output and call_all(self.target, [["DBSIZE"]]) == [(":", 0)]
        claim(fine, f"{what} is refused before anything is written", [] if fine else [output])

    def logins_and_databases(self):
        port = self.started(self.start_redis)
        expected = Content(port, KEYS)
        call_all(port, [READER, BLIND, ["SELECT", 3], ["SET", "third", "database"]])
        self.check_copied("a Redis without a password", expected, self.import_keys(f"redis://127.0.0.1:{port}"))
        found = call_all(self.target, [["SELECT", 3], ["GET", "third"]])
        claim(found[1] == ("$", b"database"), "keys keep their database", [str(found)])
        call_all(port, [["CONFIG", "SET", "requirepass", "s3cret"]])
        self.check_refused("an import without the password", "a password is required; set REDISCLI_AUTH",
                           self.import_keys(f"redis://127.0.0.1:{port}"))
        self.check_copied("a Redis with a password", expected,
                          self.import_keys(f"redis://127.0.0.1:{port}", REDISCLI_AUTH="s3cret"))
        self.check_copied("a Redis with a user in the URL", expected,
                          self.import_keys(f"redis://reader:p%40ss%2Fword@127.0.0.1:{port}"))
        code, output = self.import_keys(f"redis://reader@127.0.0.1:{port}/3", REDISCLI_AUTH="p@ss/word")
        found = call_all(self.target, [["DBSIZE"], ["SELECT", 3], ["GET", "third"]])
        fine = code == 0 and found[0] == (":", 0) and found[2] == ("$", b"database")
        claim(fine, "database 3 is imported, for a user with REDISCLI_AUTH", [] if fine else [output])
        self.check_refused("a wrong user", "the user name or the password is wrong",
                           self.import_keys(f"redis://nobody:p@ss@127.0.0.1:{port}"))
        self.check_refused("a user who may not read expiry times", "PTTL: NOPERM",
                           self.import_keys(f"redis://blind:secret@127.0.0.1:{port}"))

    def old_version(self):
        """Redis 5 has neither HELLO nor PEXPIRETIME. With PTTL, times can be a little later."""
        port = self.started(self.start_redis, "--rename-command", "HELLO", "", "--rename-command", "PEXPIRETIME", "",
                            password="s3cret")
        key = ["SET", "key", "value", "EX", 1000]
        call_all(port, [["AUTH", "s3cret"], key])
        self.check_refused("a wrong password for an old Redis", "the password is wrong",
                           self.import_keys(f"redis://127.0.0.1:{port}", REDISCLI_AUTH="p@ss"))
        code, output = self.import_keys(f"redis://127.0.0.1:{port}", REDISCLI_AUTH="s3cret")
        value, left = call_all(self.target, [["GET", "key"], ["TTL", "key"]])
        fine = code == 0 and value[1] == b"value" and 900 < left[1] <= 1000
        claim(fine, "a Redis that lacks HELLO and PEXPIRETIME is imported", [] if fine else [output])

    def large_value(self):
        port = self.started(self.start_redis)
        call_all(port, [["SET", "large", b"x" * 20_000_000], ["SET", "small", 1]])
        self.check_refused("a value that is too large", "limits.max_value_size_bytes = 20000000 or more",
                           self.import_keys(f"redis://127.0.0.1:{port}"))
        data = os.path.join(self.run.place("seshat"), "data")
        code, output = run_seshat(self.binary, "import", f"redis://127.0.0.1:{port}", "--data-dir", data)
        claim(code == 0, "a value of 20 MB is imported into a new cluster", [output] if code else [])

    def with_tls(self):
        """The source, and then every subcommand that asks a node."""
        place = self.run.place("certificates")
        subprocess.run([CERTIFICATES, place], check=True, capture_output=True)
        ca, node_certificate, node_key, certificate, key = (
            os.path.join(place, name) for name in ("ca.crt", "node.crt", "node.key", "client.crt", "client.key"))
        tls_port = free_port()
        port = self.started(self.start_redis, "--tls-port", str(tls_port), "--tls-cert-file", node_certificate,
                            "--tls-key-file", node_key, "--tls-ca-cert-file", ca)
        expected, url = Content(port, KEYS), f"rediss://localhost:{tls_port}"
        flags = ["--tls-ca-file", ca, "--tls-cert-file", certificate, "--tls-key-file", key]
        self.check_copied("a Redis with TLS", expected, self.import_keys(url, *flags))
        self.check_refused("a server whose certificate is not trusted", "its certificate was refused",
                           self.import_keys(url))
        self.check_refused("an import without a certificate", "it requires a certificate",
                           self.import_keys(url, *flags[:2]))

        tls_port = free_port()
        self.started(self.start_seshat, "--client.tls_port", str(tls_port), "--client.tls_cert_file", node_certificate,
                     "--client.tls_key_file", node_key, "--client.tls_ca_file", ca)
        address, file = f"localhost:{tls_port}", os.path.join(place, "file")
        variables = {"SESHAT_CLIENT_TLS_CA_FILE": ca, "SESHAT_CLIENT_TLS_CERT_FILE": certificate,
                     "SESHAT_CLIENT_TLS_KEY_FILE": key}
        for words in (["import", url, "--into", address, *flags], ["backup", file, "--addr", address],
                      ["restore", file, "--force", "--into", address], ["status", "--addr", address],
                      ["members", "--addr", address], ["snapshot", "--addr", address],
                      ["trace", "--addr", address, "SET", "key", "value"]):
            words.insert(1, "--tls")
            code, output = run_seshat(self.binary, *words, **variables)
            claim(code == 0, f"seshat {words[0]} works with TLS", [output] if code else [])
