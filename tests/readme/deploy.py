"""Follows docs/deploy.md on four machines: three found a cluster, and the fourth joins it."""

import shutil

from nodes import newest_cluster_version

from .machines import PATH, Network, need
from .pages import edit_settings
from .reader import reading

SETTINGS = "/etc/seshat/seshat.toml"
PASSWORD = "for-clients"
REDIS_CLI = f"redis-cli --no-auth-warning -a {PASSWORD}"
FAST_PACKAGES = {"DPKG_DEB_COMPRESSOR_TYPE": "none", "VARIANT": "release"}


def follow(text, folder, report):
    need("apt", "dpkg-deb", "dpkg-shlibdeps", "strip", "curl", "openssl")
    network = Network([folder, (folder / "build").resolve().parent])
    with reading(text, folder, report) as reader:
        founders = install_package(reader, network)
        secret = reader.run(reader.page.quote("openssl rand -hex 32")).strip()
        found_cluster(reader, founders, secret)
        use_the_profile(reader, founders)
        reload_settings(reader, founders[0])
        upgrade(reader, founders[0])
        join_and_leave(reader, install_program(reader, network), secret)
        schedule_backups(reader, founders[0])
        remove_package(reader, founders[0])
        reader.page.take("make archive")  # tests/hosts/archive_test.py runs it
        for start in "docker build --file scripts/deploy/Dockerfile --tag", "docker run", "docker exec", "docker build --file scripts/deploy/Dockerfile --build":
            reader.skip(start, "it needs Docker, and downloads images")


def install_package(reader, network):
    """The other founders are copies of the first, because apt takes seconds."""
    first = network.add(1)
    reader.type("make deb", on=first, env=FAST_PACKAGES)
    reader.run("! dpkg --status seshat || dpkg --purge seshat", on=first)  # this system may have it
    reader.type("sudo apt install ./build", on=first)
    reader.run("systemctl is-active seshat", on=first, exit_code=3)
    reader.run(f"grep ^data_dir {SETTINGS}", on=first, prints='"/var/lib/seshat"')
    reader.run(f"grep ^profile {SETTINGS}", on=first, prints='"applications"')
    return [first, network.add(2, copy_of=first), network.add(3, copy_of=first)]


def settings_for(reader, machine, secret):
    settings = reader.page.take("[node]").replace("\nid = 1\n", f"\nid = {machine.number}\n")
    settings = settings.replace('secret = "..."', f'secret = "{secret}"').replace('"..."', f'"{PASSWORD}"')
    return f"""{settings}\n[node]\n{reader.page.quote('profile = "applications"')}"""


def start_node(reader, machine, settings):
    edit_settings(machine.path(SETTINGS), settings)
    reader.type("sudo -u seshat seshat --config", on=machine, prints=r"\Athe configuration is valid\n\Z")
    reader.type("sudo systemctl enable --now seshat", on=machine)


def wait_for_members(reader, machine, count):
    reader.type("sudo seshat status", on=machine, prints=rf"\A.*\n( +\d .* active\n){{{count}}}cluster version: .*\n\Z", repeat=True)


def found_cluster(reader, founders, secret):
    for machine in founders:
        start_node(reader, machine, settings_for(reader, machine, secret))
    wait_for_members(reader, founders[0], 3)
    reader.type("REDISCLI_AUTH=PASSWORD redis-cli -c", {"PASSWORD": PASSWORD}, on=founders[2], prints=r"\AOK$",
                repeat=True)


def use_the_profile(reader, founders):
    """Without the profile, every node would refuse this value, and two would answer MOVED."""
    for machine in founders:
        reader.run(f"{REDIS_CLI} -x SET large", on=machine, keys="x" * 100_000, prints=r"\AOK$", repeat=True)


def reload_settings(reader, machine):
    """The new line repeats a default, and so cancels the profile."""
    reader.type("systemctl start", {"start": "start seshat"}, on=machine)
    edit_settings(machine.path(SETTINGS), "[limits]\nmax_key_size_bytes = 256")
    warning = rf"{SETTINGS}:\d+: limits.max_key_size_bytes = 256: cancels node.profile"
    reader.type("sudo -u seshat seshat --config", on=machine, prints=warning)
    reader.type("systemctl reload", on=machine)
    reader.type("journalctl", on=machine, prints=warning, repeat=True)


def upgrade(reader, machine):
    """The next release is the same package with a higher version."""
    reader.run("dpkg-deb --raw-extract build/deb/seshat_*.deb next && sed -i '/^Version:/s/$/+1/' next/DEBIAN/control"
               " && dpkg-deb --build next . && sha256sum *.deb > SHA256SUMS", on=machine, env=FAST_PACKAGES)  # fmt: skip
    reader.type("sha256sum", on=machine, prints="OK")
    process, settings = machine.path("/run/seshat.pid").read_text(), machine.path(SETTINGS).read_text()
    reader.type("sudo apt install ./seshat_", on=machine)
    reader.type("curl", on=machine, repeat=True)
    reader.type("REDISCLI_AUTH=PASSWORD redis-cli INFO", {"PASSWORD": PASSWORD}, on=machine,
                prints=r"^raft_cluster_version:" + newest_cluster_version())
    reader.run(f"systemctl is-active seshat && ! grep -x {process} /run/seshat.pid", on=machine)
    reader.run(f"diff - {SETTINGS}", on=machine, keys=settings)


def install_program(reader, network):
    """Returns a machine that has the program without the package."""
    machine = network.add(4)
    reader.run("! dpkg --status seshat || dpkg --purge seshat", on=machine)
    reader.type("make && sudo make install-program", on=machine)
    if shutil.which("systemd-sysusers", path=PATH):
        reader.type("sudo systemd-sysusers", on=machine)
    else:
        reader.skip("sudo systemd-sysusers", "systemd-sysusers is not installed")
        reader.run("useradd --system --user-group seshat", on=machine)
    for start in ("sudo install -D",  "sudo sed", "sudo systemctl daemon-reload"):
        reader.type(start, on=machine)
    reader.run(f"grep ^data_dir {SETTINGS}", on=machine, prints='"/var/lib/seshat"')
    return machine


def join_and_leave(reader, machine, secret):
    reader.page.quote("give it the settings of that cluster's nodes, and an unused `id`")
    start_node(reader, machine, settings_for(reader, machine, secret))
    wait_for_members(reader, machine, 4)
    reader.type("make install-program", on=machine)
    reader.type("sudo systemctl restart", on=machine)
    reader.run(f"{REDIS_CLI} STRLEN large", on=machine, prints="100000", repeat=True)
    reader.type("sudo seshat leave", {"ID": machine.number}, on=machine, repeat=True)


def schedule_backups(reader, machine):
    reader.type("sudo install -d", on=machine)
    reader.type("echo BACKUP_TO", on=machine)
    reader.type("sudo systemctl start seshat-backup", on=machine, prints="taken at")
    reader.type("sudo systemctl enable --now seshat-backup.timer", on=machine, prints="no backup is due")
    reader.type("sudo seshat status", on=machine, prints="^last backup: ", repeat=True)
    reader.type("sudo seshat backup", {"FILE": "extra.backup"}, on=machine)
    reader.run("test -s extra.backup", on=machine)


def remove_package(reader, machine):
    reader.run("cp /usr/bin/seshat /tmp/seshat", on=machine)
    reader.type("apt remove", on=machine, keys="y\n")
    reader.run(f"! systemctl is-active seshat && ls {SETTINGS} /var/lib/seshat/rocksdb", on=machine)
    reader.run(f"chown root /var/lib/seshat && sudo -u seshat /tmp/seshat --config {SETTINGS}", on=machine, exit_code=1,
               prints="must belong to the user that runs this node")  # fmt: skip
    reader.type("apt purge", on=machine, keys="y\n")
    reader.run(f"! test -e {SETTINGS} && ! test -e /var/lib/seshat && ! getent passwd seshat", on=machine)
