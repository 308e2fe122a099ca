// live.js - listens to every member of a running cluster.
//
//   GET /token ──> EventSource /events of each member ──> Order (order.js) ──> the model
//
// Each node tells what it believes, so during a partition one sees both sides. A node that can't be
// reached is shown as such, and the page keeps trying. The page holds the last events only, so it can
// stay open for days.
//
// With `make cluster`, its script serves the page instead of a node. It reports the state of the
// processes, and carries out what the buttons ask for.
"use strict";

const kKeepEvents = 60000; // some minutes
const kBehindMs = kSettleMs + 100; // the page shows the cluster as it was then
const kFewLeftOut = 100; // an election without any load causes fewer
const kReloadAfterMs = 5000;
const kRetryMs = [500, 1000, 2000, 3000];

class Live {
  constructor(run) {
    Object.assign(this, { run, members: new Map(), order: new Order(), token: "", partialUntil: 0 });
    this.server = { url: "", tries: 0 }; // of this page
    this.connect(this.server);
    setInterval(() => this.settle(), 100);
    // A page may only connect to the members that its server knew when the page was loaded.
    addEventListener("securitypolicyviolation", ({ effectiveDirective }) => {
      if (effectiveDirective === "connect-src") this.reload();
    });
  }

  // Not in the first seconds, so that a lasting cause does not make the page flicker.
  reload() {
    this.reloading ??= setTimeout(() => location.reload(), kReloadAfterMs - performance.now());
  }

  // One token opens the streams of all members. Only the node that served this page is asked for it.
  async newToken() {
    try {
      const answer = await fetch("/token", { signal: AbortSignal.timeout(3000) });
      if (answer.ok) this.token = (await answer.json()).token;
    } catch {
      /* it is down: without a password, any token opens the others */
    }
    return this.token;
  }

  async connect(member) {
    clearTimeout(member.retry);
    const token = await this.newToken();
    if (member.gone) return;
    member.source?.close();
    const source = new EventSource(`${member.url}/events?token=${encodeURIComponent(token)}`, {
      withCredentials: true,
    });
    member.source = source;
    source.onopen = () => this.reached(member);
    source.onmessage = ({ data }) => this.receive(member, data);
    // A browser would repeat the old token, so the page connects again by itself.
    source.onerror = () => {
      source.close();
      if (member.source !== source) return;
      this.missed(member);
      const wait = kRetryMs[Math.min(member.tries, kRetryMs.length) - 1];
      member.retry = setTimeout(() => this.connect(member), wait);
    };
  }

  reached(member) {
    if (member.node && member.tries > 0) this.tell(member.node, "reachable");
    member.tries = 0;
  }

  missed(member) {
    if (member.tries++ === 0 && member.node) this.tell(member.node, "unreachable");
    this.run.shardView.missed(member.node);
    if (member === this.server) this.run.processes = null; // nobody can carry out the buttons
    this.order.close(member.node ?? 0);
  }

  // What the page itself has noticed becomes an event, too, so that one can look back at it.
  tell(node, kind) {
    this.order.addLast(node, { node, kind }, Date.now());
  }

  receive(member, line) {
    let event;
    try {
      event = JSON.parse(line);
    } catch {
      return;
    }
    if (event.kind === "cluster") this.run.shardView.learn(event.node, event.shards ?? [], Date.now(), event.move);
    if (event.kind === "leader") this.run.shardView.elected(event.group, event.node, Date.now());
    if (event.kind === "cluster") this.learnMembers(member, event);
    else if (event.kind === "processes") this.learnProcesses(event);
    else if (event.group === undefined || event.group === this.run.group)
      this.order.add(member.node, event, Date.now());
    else this.run.groups = [...new Set([...this.run.groups, event.group])].sort((a, b) => a - b);
  }

  // What has changed becomes events. late: the script has only noticed it afterwards.
  learnProcesses({ time, nodes, late }) {
    const before = this.processes ?? nodes.map(() => ({ state: "running", cut_off: false }));
    this.processes = this.run.processes = nodes;
    const add = event => this.order.add(0, { time, ...event }, Date.now());
    nodes.forEach(({ node, state }, i) => {
      const was = before[i]?.state;
      if (state === was) return;
      if (state === "dead" && late) this.tell(node, "crash");
      else if (state !== "running") add({ node, kind: state === "dead" ? "crash" : "paused" });
      else if (was === "paused") add({ node, kind: "resumed" });
      else if (this.members.get(node)?.tries > 0) this.connect(this.members.get(node));
    });
    if (nodes.every(({ cut_off }, i) => cut_off === before[i]?.cut_off)) return;
    const ids = isCut => nodes.filter(({ cut_off }) => cut_off === isCut).map(({ node }) => node);
    const sides = [...ids(true).map(node => [node]), ids(false)];
    add({ kind: "partition", sides: sides.filter(side => side.length > 0) });
  }

  // action: "write", "kill/2", ... What went wrong is shown below the buttons.
  async press(action) {
    this.run.pressed = "";
    try {
      const headers = { "X-Token": await this.newToken() };
      const text = await (await fetch("/" + action, { method: "POST", headers })).text();
      if (text !== "OK") this.run.pressed = text;
    } catch {
      this.run.pressed = "`make cluster` does not answer.";
    }
  }

  learnMembers(teller, event) {
    // Another program has taken the address: `make cluster` instead of `make run`, for example.
    if (teller === this.server && (teller.serves ??= event.node ?? 0) !== (event.node ?? 0))
      return this.reload();
    if (!teller.node && event.node) {
      teller.node = event.node;
      this.members.set(event.node, teller);
    }
    for (const { node, http } of event.nodes ?? []) {
      const known = this.members.get(node);
      if (known && !(known.isHidden && http)) continue;
      if (!http) {
        this.members.set(node, { node, tries: 0, isHidden: true });
        this.tell(node, "unreachable");
        continue;
      }
      const member = { node, url: `${location.protocol}//${http}`, tries: 0 };
      this.members.set(node, member);
      this.connect(member);
    }
    if (teller.url === "") this.forgetRemoved(event.nodes ?? []);
  }

  forgetRemoved(nodes) {
    for (const [id, member] of this.members) {
      if (member.url === "" || nodes.some(({ node }) => node === id)) continue;
      member.gone = true;
      member.source?.close();
      this.members.delete(id);
      this.tell(id, "removed");
    }
  }

  settle() {
    const isDead = id => this.processes?.some(({ node, state }) => node === id && state === "dead");
    for (const event of this.order.take(Date.now())) {
      if ((event.group ?? this.run.group) !== this.run.group) continue; // another one is shown by now
      if (event.kind === "left_out" && event.count > kFewLeftOut) this.partialUntil = Date.now() + 5000;
      // The crash event already covers this.
      if (event.kind !== "unreachable" || !isDead(event.node)) this.run.model.push(event);
    }
  }

  // "Connected to nodes 1, 2. Node 3 can't be reached."
  status() {
    const members = [...this.members.values()].sort((a, b) => a.node - b.node);
    if (members.length === 0) return "Connecting…";
    const isOpen = ({ tries, isHidden }) => tries === 0 && !isHidden;
    const open = members.filter(isOpen).map(({ node }) => node);
    const hidden = members.filter(({ isHidden }) => isHidden);
    const missing = members.filter(({ tries }) => tries > 0);
    return [
      open.length > 0 ? `Connected to node${open.length > 1 ? "s" : ""} ${open.join(", ")}.` : "",
      ...missing.map(({ node }) => `Node ${node} can't be reached.`),
      !this.server.node && this.server.tries > 0 ? "`make cluster` has ended." : "",
      ...hidden.map(({ node }) => `Node ${node} has no HTTP address.`),
      Date.now() < this.partialUntil ? "Under load, only some of the messages are shown." : "",
    ].join(" ");
  }
}
