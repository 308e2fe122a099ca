// split_cluster.mjs - three nodes of ./seshat that can be cut off from each other, but not from a browser.
//
//   node 1   node 2   node 3     each in a network namespace of its own
//      └────────┼────────┘
//             bridge ── the browser
//
// A cut drops the packets between two nodes, as a broken network would. Nobody is told, and no
// connection is closed. Namespaces need root and `ip`.
import { execFileSync, spawn } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { connect } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";

import { untilPageKnows } from "./real_cluster.mjs";

const program = fileURLToPath(new URL("../../seshat", import.meta.url));
const kNodes = [1, 2, 3];

// Runs commands of `ip` in one process: in a network namespace, or in that of this process.
function ip(commands, space) {
  const where = space ? ["-n", space] : [];
  execFileSync("ip", [...where, "-batch", "-"], { input: commands.join("\n"), stdio: "pipe" });
}

export class SplitCluster {
  constructor() {
    this.name = `page${process.pid}`; // of the bridge
    this.subnet = `10.214.${process.pid % 256}`;
    this.running = [];
    this.folder = mkdtempSync(join(tmpdir(), "page-split-"));
  }

  // Returns why there can be no namespaces, or nothing.
  connect() {
    try {
      ip([
        `link add ${this.name} type bridge`,
        `address add ${this.subnet}.254/24 dev ${this.name}`,
        `link set ${this.name} up`,
        ...kNodes.flatMap(id => [
          `netns add ${this.space(id)}`,
          `link add ${this.space(id)} type veth peer name eth0 netns ${this.space(id)}`,
          `link set ${this.space(id)} master ${this.name} up`,
        ]),
      ]);
      for (const id of kNodes) {
        const address = `address add ${this.address(id)}/24 dev eth0`;
        ip([address, "link set lo up", "link set eth0 up"], this.space(id));
      }
    } catch (error) {
      return `no network namespaces (they need root, and ip): ${error.stderr || error.message}`;
    }
  }

  // The name of a node's namespace, and of its cable to the bridge.
  space(id) {
    return `${this.name}-${id}`;
  }
  address(id) {
    return `${this.subnet}.${id}`;
  }
  url(id) {
    return `http://${this.address(id)}:9090/`;
  }

  // Returns when every node serves its page.
  async start() {
    for (const id of kNodes) {
      const config = join(this.folder, `node-${id}.toml`);
      writeFileSync(config, this.settings(id));
      const command = ["netns", "exec", this.space(id), program, "--config", config];
      const node = spawn("ip", command, { stdio: "ignore" });
      this.running.push({ node, ended: new Promise(resolve => node.on("exit", resolve)) });
    }
    for (const id of kNodes) await untilPageKnows(this.url(id), kNodes.length);
    this.writes = setInterval(() => this.write(), 400);
  }

  settings(id) {
    const members = kNodes.map(each => `{id = ${each}, addr = "${this.address(each)}:7379"}`);
    return `
      [node]
      id = ${id}
      client_addr = "${this.address(id)}:6379"
      internal_addr = "${this.address(id)}:7379"
      data_dir = "${join(this.folder, `node-${id}`)}"
      [cluster]
      bootstrap = true
      private_network = true
      initial_members = [${members}]
      [client]
      protected_mode = false
      [admin]
      http_addr = "${this.address(id)}:9090"
    `;
  }

  // Each node is asked to write; only a leader does.
  write() {
    for (const id of kNodes) {
      const socket = connect(6379, this.address(id), () => socket.end("INCR visits\r\n"));
      socket.on("error", () => {}).resume();
    }
  }

  // Packets between this node and the others are lost, until heal().
  isolate(id) {
    this.isolated = id;
    this.route("add", id);
  }
  heal() {
    this.route("delete", this.isolated);
  }
  route(verb, id) {
    const blackhole = other => `route ${verb} blackhole ${this.address(other)}/32`;
    const others = kNodes.filter(other => other !== id);
    ip(others.map(blackhole), this.space(id));
    for (const other of others) ip([blackhole(id)], this.space(other));
  }

  async stop() {
    clearInterval(this.writes);
    for (const { node } of this.running) node.kill("SIGKILL");
    for (const { ended } of this.running) await ended;
    for (const command of [
      `link delete ${this.name}`,
      ...kNodes.map(id => `netns delete ${this.space(id)}`),
    ]) {
      try {
        ip([command]);
      } catch {
        /* connect() failed before it created this */
      }
    }
    rmSync(this.folder, { recursive: true, force: true });
  }
}
