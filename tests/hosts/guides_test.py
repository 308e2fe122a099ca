"""The settings of docs/deploy.md and those of docs/monitoring.md work together."""

import re
import shutil

import pytest
from nodes import SESHAT
from waiting import eventually

from .hosts import Host
from .image import ROOT


def first_block(page, language):
    return re.search(rf"```{language}\n(.*?)```", (ROOT / "docs" / page).read_text(), re.DOTALL)[1]


@pytest.mark.long
def test_prometheus_scrapes_from_another_host(network, folder):
    password = "only-for-this-test"
    (folder / "seshat.toml").write_text(first_block("deploy.md", "toml").replace("...", password))
    (folder / "prometheus.yml").write_text(first_block("monitoring.md", "yaml").replace("PASSWORD", password) + "global: {scrape_interval: 1s}")
    shutil.copy(ROOT / "scripts/deploy/alerts.yaml", folder)
    for number in 1, 2, 3:
        Host(network, f"kv-{number}").start(SESHAT, f"--config={folder}/seshat.toml", f"--id={number}", f"--data-dir={folder}/data-{number}")
    monitor = Host(network, "monitor")
    monitor.start("prometheus", f"--config.file={folder}/prometheus.yml", f"--storage.tsdb.path={folder}/series")
    assert eventually(lambda: '"9"' in monitor.run("curl", "localhost:9090/api/v1/query?query=sum(cluster_nodes_healthy)").stdout, 60, 0.5)
