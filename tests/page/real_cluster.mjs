// real_cluster.mjs - three nodes of ./seshat, started by scripts/cluster, with a few writes a second.
import { execFileSync, spawn } from "node:child_process";
import { existsSync, mkdtempSync, rmSync } from "node:fs";
import { connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";

import { findChromium } from "./browser.mjs";

const root = fileURLToPath(new URL("../../", import.meta.url));

// Why the page of a real cluster can't be tested here, or false.
export function whatIsMissing() {
  if (!findChromium()) return "there is no Chromium";
  if (!existsSync(root + "seshat")) return "run `make` first";
  const servesPage = execFileSync(root + "seshat", ["--version"]).includes("HTTP endpoint: yes");
  return !servesPage && "this ./seshat serves no page";
}

// Waits until a node serves a page that may connect to so many nodes. An earlier one would load itself again.
export async function untilPageKnows(url, nodes) {
  for (const end = Date.now() + 20_000; Date.now() < end; ) {
    const answer = await fetch(url).catch(() => null);
    const allowed = answer?.headers.get("Content-Security-Policy")?.match(/http:\/\//g) ?? [];
    await answer?.body.cancel();
    if (allowed.length >= nodes) return;
    await new Promise(resolve => setTimeout(resolve, 50));
  }
  throw new Error(`there is no page at ${url} that knows ${nodes} nodes`);
}

const isFree = port =>
  new Promise(resolve => {
    const probe = createServer().on("error", () => resolve(false));
    probe.listen(port, "127.0.0.1", () => probe.close(() => resolve(true)));
  });

// Returns the first of 13 free ports.
async function findPorts() {
  for (;;) {
    const first = 10000 + 20 * Math.floor(Math.random() * 1000);
    const ports = Array.from({ length: 13 }, (_, i) => first + i);
    if ((await Promise.all(ports.map(isFree))).every(Boolean)) return first;
  }
}

export class RealCluster {
  // Returns when there is a leader.
  static async start({ writes = true, shards = 1 } = {}) {
    const cluster = new RealCluster();
    cluster.folder = mkdtempSync(join(tmpdir(), "page-cluster-"));
    cluster.port = await findPorts();
    const ports = ["client", "peer", "http"].flatMap((name, i) => [
      `--${name}-port`,
      cluster.port + 3 * i,
    ]);
    const options = ["--data-dir", cluster.folder, "--shards", shards, ...ports];
    cluster.process = spawn(root + "scripts/cluster", options, { cwd: root });
    cluster.ended = new Promise(resolve => cluster.process.on("exit", resolve));
    const output = await cluster.untilReady();
    const nodes = [...output.matchAll(/node (\d) .* pid (\d+)(.*)/g)];
    cluster.pids = new Map(nodes.map(([, id, pid]) => [Number(id), Number(pid)]));
    cluster.leader = Number(nodes.find(([, , , leads]) => leads.includes("leads"))?.[1]);
    cluster.restarted = [];
    if (writes) cluster.writes = setInterval(() => cluster.write(), 400);
    return cluster;
  }

  untilReady() {
    let output = "";
    return new Promise((resolve, reject) => {
      this.process.stderr.on("data", text => (output += text));
      this.process.stdout.on("data", text => {
        output += text;
        if (output.includes("stop with Ctrl-C")) resolve(output);
      });
      this.ended.then(() => reject(new Error(`the cluster did not start: ${output}`)));
    });
  }

  // Waits until every node knows that each shard has its preferred leader.
  async untilBalanced() {
    const isBalanced = id => {
      const words = ["shards", "--json", "--addr", `127.0.0.1:${this.port + id - 1}`];
      const { shards } = JSON.parse(execFileSync(root + "seshat", words));
      return shards.every(shard => shard.leader && shard.leader === shard.preferred_leader);
    };
    for (const end = Date.now() + 60_000; ![...this.pids.keys()].every(isBalanced); ) {
      if (Date.now() > end) throw new Error("the shards do not get their preferred leaders");
      await new Promise(resolve => setTimeout(resolve, 50));
    }
  }

  // The page of a node; 0: that of the script, which has buttons.
  url(id) {
    return `http://127.0.0.1:${this.port + 6 + id}/`;
  }

  // Each node is asked to write; only the leader does.
  write() {
    for (const id of this.pids.keys()) {
      const socket = connect(this.port + id - 1, "127.0.0.1", () => socket.end("INCR visits\r\n"));
      socket.on("error", () => {}).resume();
    }
  }

  kill(id) {
    process.kill(this.pids.get(id), "SIGKILL");
  }

  restart(id) {
    this.run(["--config", join(this.folder, `node-${id}.toml`)]);
  }

  // At most one node can join.
  join(id) {
    const addr = offset => `127.0.0.1:${this.port + offset}`;
    const addresses = ["client", "internal", "http"].map((name, i) => `--${name}-addr=${addr(10 + i)}`);
    this.run(["join", addr(3), `--id=${id}`, `--data-dir=${this.folder}/joined`, ...addresses]);
  }

  run(words) {
    const node = spawn(root + "seshat", words, { stdio: "ignore" });
    this.restarted.push({ node, ended: new Promise(resolve => node.on("exit", resolve)) });
  }

  async stop() {
    clearInterval(this.writes);
    for (const { node, ended } of this.restarted) {
      node.kill("SIGTERM");
      await ended;
    }
    this.process.kill("SIGTERM");
    await this.ended;
    rmSync(this.folder, { recursive: true, force: true });
  }
}
