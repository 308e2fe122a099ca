"""Backups and archives that somebody has changed."""

import io
import os
import struct
import tarfile

import pytest
from backups import done, refused, seshat

from .basics_test import contains, same
from .cluster import require
from .restores_test import await_archive, restored, with_archive


def crc_of_byte(crc):
    for _ in range(8):
        crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc


CRC_TABLE = [crc_of_byte(byte) for byte in range(256)]


def member(name, text="", **fields):
    info = tarfile.TarInfo(name)
    for field, value in {"size": len(text), **fields}.items():
        setattr(info, field, value)
    return info.tobuf(tarfile.USTAR_FORMAT) + text.encode() + bytes(-len(text) % 512)


def with_members(backup, members):
    """Returns a copy of the backup with more files in its SQL database, and valid checksums (add_ons/backup/file.hpp)."""
    source = io.BytesIO(backup.read_bytes())
    out = source.read(16)
    while (header := source.read(16)).startswith(b"SQL "):
        _, _, packed_size, crc = struct.unpack("<4sIII", header)
        out += header + source.read(packed_size)
    frame = struct.pack("<IBI", 0xFD2FB528, 0xA0, len(members)) + (len(members) << 3 | 1).to_bytes(3, "little") + members
    blocks = [(struct.pack("<4sII", b"SQL ", len(members), len(frame)), frame)]
    while header:
        blocks.append((header[:12], source.read(struct.unpack("<4sIII", header)[2])))
        header = source.read(16)
    crc ^= 0xFFFFFFFF
    for header, frame in blocks:
        for byte in header + frame:
            crc = CRC_TABLE[(crc ^ byte) & 255] ^ crc >> 8
        out += header + struct.pack("<I", crc ^ 0xFFFFFFFF) + frame
    backup.with_name("changed").write_bytes(out)
    return backup.with_name("changed")


@pytest.mark.waits
@pytest.mark.nightly
def test_a_backup_is_only_data(start_cluster, folder):
    """neither verify, a restore, nor the restored node obeys settings in a backup, and no file gets out of its directory"""
    cluster = start_cluster(1, starts=False)
    archive, node, backup = with_archive(cluster), cluster.nodes[0], cluster.directory / "backup"
    done(node.seshat("backup", backup))
    node.sql("INSERT INTO t VALUES (2)")
    await_archive(node, archive)
    node.stop()
    folder.chmod(0o777)
    settings = "".join(f"{name}_command = 'touch {folder}/{name}; false'\n" for name in ("restore", "recovery_end", "archive"))
    changed = with_members(backup, member("recovery.signal") + member("standby.signal", type=tarfile.DIRTYPE)
                           + member(".//postgresql.auto.conf", settings + "archive_mode = on\nshared_preload_libraries = missing\n")
                           + member("tablespace_map", "not a map\n"))  # fmt: skip
    done(seshat("backup", "verify", changed))
    same(restored(changed, archive, "latest"), [1, 2])
    for members, reason in [
        (member("base/link", type=tarfile.SYMTYPE, linkname=str(folder)) + member("base/link/file"), "a link"),
        (member("base/link", type=tarfile.LNKTYPE, linkname="PG_VERSION"), "a link"),
        (member("base/pipe", type=tarfile.FIFOTYPE), "a special file"),
        (member("base/../postgresql.auto.conf", settings), "leaves its directory"),
        (member(f"{folder}/file"), "leaves its directory"),
        (member("base/file", size=1000), "an incomplete file"),
    ]:
        contains(refused(seshat("backup", "verify", with_members(backup, members))), reason)
    assert not list(folder.iterdir())


@pytest.mark.waits
@pytest.mark.nightly
def test_a_forged_catalog(start_cluster, folder):
    """a function in the backup's system catalog neither starts a program nor writes a file during verify"""
    cluster = start_cluster(1)
    node = cluster.primary()
    folder.chmod(0o777)
    node.superuser("ALTER FUNCTION pg_catalog.textsend RENAME TO real_textsend", "postgres")
    for name, target, error in [("program", f"PROGRAM 'touch {folder}/ran'", "could not execute"), ("file", f"'{folder}/file'", "Permission denied")]:
        node.superuser(f"""CREATE OR REPLACE FUNCTION pg_catalog.textsend(text) RETURNS bytea LANGUAGE plpgsql AS $$ BEGIN
            IF current_setting('exit_on_error') = 'on' THEN COPY (SELECT) TO {target}; END IF; RETURN real_textsend($1); END $$""", "postgres")  # fmt: skip
        done(node.seshat("backup", cluster.directory / name))
        contains(refused(seshat("backup", "verify", cluster.directory / name)), error)
    assert not list(folder.iterdir())


@pytest.mark.waits
def test_links_and_pipes_in_an_archive(start_cluster, folder):
    """a pipe blocks no reader, and nothing is deleted or written behind a link"""
    cluster = start_cluster(1, starts=False)
    archive, node = with_archive(cluster), cluster.nodes[0]
    await_archive(node, archive)
    [history] = archive.iterdir()
    (history / "node-2").mkdir()
    for name in "end", "00000009.history":
        os.mkfifo(history / "node-2" / name)
    done(seshat("archive", archive, timeout=60))
    (foreign_wal := folder / f"{1:08}{0:016}").touch()
    (history / "node-3").symlink_to(folder)
    rotation = node.seshat("backup", "--every", "1h", "--keep", 1, "--once", cluster.directory / "backups", "--archive", archive)
    contains(rotation.stdout + rotation.stderr, "node-3 is a link")
    (history / "node-1").rename(history / "node-4")
    (history / "node-3").rename(history / "node-1")
    node.sql("INSERT INTO t VALUES (2)")
    require(lambda: "node-1 can't be opened" in node.log.read_text(), "the node refuses the link")
    assert list(folder.iterdir()) == [foreign_wal]
