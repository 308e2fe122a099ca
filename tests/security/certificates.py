"""Makes certificates with the program openssl."""

import subprocess


def issue(folder, name, by=None, days=365, is_authority=False):
    """Returns a certificate in PEM format, and writes NAME.crt and NAME.key. A second call keeps the key."""

    def openssl(*words):
        subprocess.run(["openssl", *map(str, words)], cwd=folder, check=True, capture_output=True)

    if not (folder / f"{name}.key").exists():
        openssl("ecparam", "-genkey", "-noout", "-name", "prime256v1", "-out", f"{name}.key")
    (folder / "extensions").write_text("basicConstraints=critical,CA:true" if is_authority or not by else "subjectAltName=IP:127.0.0.1")
    signer = ["-CA", f"{by}.crt", "-CAkey", f"{by}.key", "-CAcreateserial"] if by else ["-signkey", f"{name}.key"]
    openssl("req", "-new", "-key", f"{name}.key", "-subj", f"/CN={name}", "-out", "request")
    openssl("x509", "-req", "-in", "request", *signer, "-days", days, "-extfile", "extensions", "-out", f"{name}.crt")
    return (folder / f"{name}.crt").read_text()


def file_flags(folder, prefix):
    return [f"--{prefix}{name}_file={folder / file}" for name, file in (("ca", "ca.crt"), ("cert", "node.crt"), ("key", "node.key"))]


def peer_tls(folder):
    """Makes an authority and a certificate, and returns the flags of [peer_tls]."""
    issue(folder, "ca")
    issue(folder, "node", by="ca")
    return file_flags(folder, "peer_tls.")
