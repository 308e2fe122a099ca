// small_raft.mjs - a small simulation of Raft that makes events for the tests of the page.
//
// It follows Figure 2 of the paper and writes the events that docs/page.md describes. It is made
// for test data alone: raft.hpp is tested by the simulator in tests/sim.
//
//   simulate({ seed: 1, nodes: 3, endAt: 4000, script: [[1200, c => c.crash(1)]] }) ──> [event, ...]
//
// careless: true plants a bug. Nodes vote without comparing the logs (§5.4.1), so a leader can be
// elected that lacks committed entries.

function randomFrom(seed) {
  // mulberry32
  let state = seed >>> 0;
  return () => {
    state = (state + 0x6d2b79f5) | 0;
    let t = Math.imul(state ^ (state >>> 15), 1 | state);
    t = (t + Math.imul(t ^ (t >>> 7), 61 | t)) ^ t;
    return ((t ^ (t >>> 14)) >>> 0) / 4294967296;
  };
}

class Simulation {
  constructor({ seed = 1, nodes = 3, careless = false }) {
    this.random = randomFrom(seed);
    this.careless = careless;
    this.now = 0;
    this.queue = [];
    this.events = [];
    this.nextId = 1;
    this.sides = null;
    this.nodes = new Map();
    for (let id = 1; id <= nodes; id++) this.nodes.set(id, this.newNode(id));
  }

  newNode(id) {
    return {
      id,
      up: false,
      term: 0,
      vote: 0,
      log: [],
      durable: 0,
      role: "follower",
      leader: 0,
      committed: 0,
      applied: 0,
      votes: new Set(),
      timer: 0,
      next: {},
      match: {},
    };
  }

  after(delay, action) {
    this.queue.push({ at: this.now + delay, order: this.nextId++, action });
  }

  run(endAt) {
    while (this.queue.length > 0) {
      this.queue.sort((a, b) => a.at - b.at || a.order - b.order);
      const { at, action } = this.queue.shift();
      if (at > endAt) break;
      this.now = at;
      action();
    }
    return this.events;
  }

  emit(node, kind, fields = {}, paper) {
    const event = { time: Number(this.now.toFixed(3)) };
    if (node) Object.assign(event, { node: node.id, group: 1, term: node.term });
    this.events.push({ ...event, kind, ...fields, ...(paper && { paper }) });
  }

  get majority() {
    return Math.floor(this.nodes.size / 2) + 1;
  }
  lastTerm(node) {
    return node.log.at(-1)?.term ?? 0;
  }

  // ---- Faults
  start(id) {
    const node = this.nodes.get(id);
    Object.assign(node, { up: true, role: "follower", leader: 0, committed: 0, applied: 0 });
    const runs = node.log.flatMap((entry, i) =>
      entry.term === node.log[i - 1]?.term ? [] : [[i + 1, entry.term]],
    );
    this.emit(
      node,
      "start",
      {
        role: "follower",
        leader: 0,
        vote: node.vote,
        log: runs,
        last: node.log.length,
        durable: node.log.length,
        committed: 0,
        applied: 0,
        first: 1,
        members: { index: 0, voters: [...this.nodes.keys()], outgoing: [], learners: [] },
      },
      "5.5",
    );
    this.resetTimer(node);
  }

  crash(id) {
    const node = this.nodes.get(id);
    this.emit(node, "crash");
    Object.assign(node, { up: false, timer: node.timer + 1 });
    node.log.length = node.durable;
  }

  partition(...sides) {
    this.sides = sides.length > 1 ? sides : null;
    this.emit(null, "partition", { sides });
  }

  // ---- Messages
  send(from, to, message, fields, handle) {
    const id = (this.nextId++).toString(16).padStart(8, "0");
    this.emit(from, "sent", { id, to, message, ...fields });
    const lose = why =>
      this.after(1, () =>
        this.emit(null, "lost", { id, from: from.id, to, message, why, packet: parseInt(id, 16) }),
      );
    const cut = this.sides && !this.sides.some(side => side.includes(from.id) && side.includes(to));
    if (cut) return lose("partition");
    if (this.random() < 0.01) return lose("random");
    const term = from.term;
    this.after(2 + this.random() * 4, () => {
      const receiver = this.nodes.get(to);
      if (!receiver.up)
        return this.emit(null, "lost", {
          id,
          from: from.id,
          to,
          message,
          why: "crash",
          packet: parseInt(id, 16),
        });
      this.emit(receiver, "received", { id, from: from.id, message, ...fields });
      if (term > receiver.term) this.follow(receiver, term, 0, `node ${from.id} has a higher term`);
      handle(receiver, term);
    });
  }

  // ---- Elections
  resetTimer(node) {
    const timeout = Math.round(150 + this.random() * 150),
      timer = ++node.timer;
    this.emit(node, "timer", { timeout, elapsed: 0 });
    this.after(timeout, () => {
      if (node.up && node.timer === timer && node.role !== "leader") this.campaign(node);
    });
  }

  follow(node, term, leader, why) {
    const changed = node.term !== term || node.role !== "follower" || node.leader !== leader;
    if (term > node.term) node.vote = 0;
    const wasLeader = node.role === "leader";
    Object.assign(node, { term, role: "follower", leader });
    if (changed) this.emit(node, "follower", { leader, why }, "5.1");
    if (wasLeader) this.resetTimer(node);
  }

  campaign(node) {
    Object.assign(node, {
      term: node.term + 1,
      role: "candidate",
      vote: node.id,
      leader: 0,
      votes: new Set([node.id]),
    });
    this.emit(node, "candidate", { why: "its election timer has ended" }, "5.2");
    this.resetTimer(node);
    const last = node.log.length,
      lastTerm = this.lastTerm(node);
    for (const to of this.nodes.keys()) {
      if (to !== node.id)
        this.send(node, to, "RequestVote", { last, entry_term: lastTerm }, (peer, term) =>
          this.vote(peer, node, term, last, lastTerm),
        );
    }
  }

  vote(node, candidate, term, last, lastTerm) {
    const upToDate =
      this.careless ||
      lastTerm > this.lastTerm(node) ||
      (lastTerm === this.lastTerm(node) && last >= node.log.length);
    const ok = term === node.term && (node.vote === 0 || node.vote === candidate.id) && upToDate;
    if (ok) {
      node.vote = candidate.id;
      this.emit(node, "vote_given", { to: candidate.id, pre: false }, "5.4.1");
      this.resetTimer(node);
    } else {
      const why =
        term < node.term
          ? "its term is over"
          : upToDate
            ? `it has already voted for node ${node.vote} in this term`
            : "the log of the candidate is behind its own";
      this.emit(node, "vote_refused", { to: candidate.id, pre: false, why }, "5.4.1");
    }
    this.send(node, candidate.id, "RequestVoteReply", { ok }, (peer, answered) => {
      if (!ok || peer.role !== "candidate" || peer.term !== answered) return;
      peer.votes.add(node.id);
      if (peer.votes.size >= this.majority) this.lead(peer);
    });
  }

  lead(node) {
    Object.assign(node, {
      role: "leader",
      leader: node.id,
      timer: node.timer + 1,
      next: {},
      match: {},
    });
    for (const id of this.nodes.keys())
      if (id !== node.id)
        Object.assign(node, {
          next: { ...node.next, [id]: node.log.length + 1 },
          match: { ...node.match, [id]: 0 },
        });
    this.emit(node, "leader", { why: "a majority has voted for it" }, "5.2");
    this.append(node, { term: node.term }, { type: "no-op" });
    const term = node.term;
    const beat = () => {
      if (!node.up || node.role !== "leader" || node.term !== term) return;
      this.replicate(node, true);
      this.after(50, beat);
    };
    this.after(50, beat);
  }

  // ---- The log
  append(node, entry, fields) {
    node.log.push(entry);
    const index = node.log.length;
    this.emit(
      node,
      "appended",
      { first: index, last: index, entry_term: entry.term, ...fields },
      "5.3",
    );
    this.sync(node, () => this.commit(node));
    this.replicate(node, false);
  }

  sync(node, then) {
    const last = node.log.length,
      term = this.lastTerm(node);
    this.after(1 + this.random() * 2, () => {
      if (
        !node.up ||
        node.log.length < last ||
        node.log[last - 1]?.term !== term ||
        node.durable >= last
      )
        return node.up && then();
      node.durable = last;
      this.emit(node, "durable", { last }, "5.3");
      then();
    });
  }

  progress(node) {
    this.emit(
      node,
      "progress",
      { peers: Object.keys(node.next).map(id => [Number(id), node.next[id], node.match[id]]) },
      "5.3",
    );
  }

  replicate(node, heartbeat) {
    for (const id of Object.keys(node.next).map(Number)) {
      const first = node.next[id],
        entries = node.log.slice(first - 1);
      if (entries.length === 0 && !heartbeat) continue;
      const prev = first - 1,
        prevTerm = node.log[prev - 1]?.term ?? 0,
        commit = node.committed;
      const fields = {
        ...(entries.length && { first, last: node.log.length, entry_term: entries.at(-1).term }),
        prev,
        commit,
      };
      if (node.match[id] === prev) node.next[id] = node.log.length + 1; // pipelined
      this.send(node, id, entries.length ? "AppendEntries" : "Heartbeat", fields, (peer, term) =>
        this.accept(peer, node, term, prev, prevTerm, entries, commit),
      );
    }
    this.progress(node);
  }

  accept(node, leader, term, prev, prevTerm, entries, commit) {
    const answer = (ok, match) =>
      this.send(
        node,
        leader.id,
        entries.length ? "AppendEntriesReply" : "HeartbeatReply",
        { ok, match },
        (peer, answered) => this.learn(peer, node.id, answered, ok, match),
      );
    if (term < node.term) return answer(false, 0);
    if (node.leader !== leader.id || node.role !== "follower")
      this.follow(node, term, leader.id, `node ${leader.id} leads this term`);
    this.resetTimer(node);
    if (prev > node.log.length || (prev > 0 && node.log[prev - 1].term !== prevTerm))
      return answer(false, Math.min(prev - 1, node.log.length));
    entries.forEach((entry, i) => {
      const index = prev + i + 1;
      if (node.log[index - 1]?.term === entry.term) return;
      if (node.log.length >= index) {
        node.log.length = index - 1;
        node.durable = Math.min(node.durable, index - 1);
        this.emit(node, "truncated", { from: index }, "5.3");
      }
      node.log.push(entry);
      this.emit(
        node,
        "appended",
        { first: index, last: index, entry_term: entry.term, type: "normal" },
        "5.3",
      );
    });
    const match = prev + entries.length;
    const acknowledge = () => {
      this.commitUpTo(node, Math.min(commit, match));
      answer(true, match);
    };
    if (entries.length) this.sync(node, acknowledge);
    else acknowledge();
  }

  learn(node, id, term, ok, match) {
    if (node.role !== "leader" || node.term !== term) return;
    if (!ok) {
      node.next[id] = Math.max(1, match + 1);
      return this.progress(node);
    }
    if (match <= node.match[id]) return;
    node.match[id] = match;
    node.next[id] = Math.max(node.next[id], match + 1);
    this.progress(node);
    this.commit(node);
  }

  commit(node) {
    if (node.role !== "leader") return;
    const reached = [node.durable, ...Object.values(node.match)].sort((a, b) => b - a)[
      this.majority - 1
    ];
    if (node.log[reached - 1]?.term === node.term) this.commitUpTo(node, reached);
  }

  commitUpTo(node, last) {
    if (last <= node.committed) return;
    node.committed = last;
    this.emit(node, "committed", { last }, "5.4.2");
    node.applied = last;
    this.emit(node, "applied", { last }, "5.3");
    for (const entry of node.role === "leader" ? node.log.slice(0, last) : []) {
      if (entry.answer) {
        entry.answer();
        entry.answer = null;
      }
    }
  }

  // ---- Clients
  write(client, request, text) {
    const leader = [...this.nodes.values()]
      .filter(node => node.up && node.role === "leader")
      .sort((a, b) => b.term - a.term)[0];
    if (!leader) return;
    const asked = this.now;
    this.emit(null, "request", { client, request, node: leader.id, text }, "8");
    const answer = () =>
      this.emit(
        null,
        "reply",
        {
          client,
          request,
          node: leader.id,
          ok: true,
          text: "OK",
          took: Number((this.now - asked).toFixed(3)),
        },
        "8",
      );
    this.append(leader, { term: leader.term, answer }, { type: "normal", client: request });
  }
}

export function simulate({ endAt = 3000, script = [], writes = 12, ...options } = {}) {
  const cluster = new Simulation(options);
  for (const id of cluster.nodes.keys()) cluster.after(0, () => cluster.start(id));
  for (let i = 1; i <= writes; i++)
    cluster.after(350 + (i * (endAt - 500)) / writes, () =>
      cluster.write(1 + (i % 2), i, `SET k${i % 5} ${i}`),
    );
  for (const [at, action] of script) cluster.after(at, () => action(cluster));
  return cluster.run(endAt);
}

export const leaderOf = cluster =>
  [...cluster.nodes.values()].find(node => node.up && node.role === "leader")?.id ?? 1;

// The runs that tests and screenshots share.
export const runs = {
  calm: () => simulate({ seed: 3, endAt: 1500 }),
  crash: () =>
    simulate({
      seed: 5,
      endAt: 3000,
      script: [
        [1000, c => c.crash(leaderOf(c))],
        [2000, c => [...c.nodes.values()].filter(n => !n.up).forEach(n => c.start(n.id))],
      ],
    }),
  partition: () =>
    simulate({
      seed: 7,
      nodes: 5,
      endAt: 4000,
      writes: 24,
      script: [
        [
          1200,
          c => {
            const lead = leaderOf(c),
              other = (lead % 5) + 1;
            c.partition(
              [lead, other],
              [1, 2, 3, 4, 5].filter(id => id !== lead && id !== other),
            );
          },
        ],
        [2600, c => c.partition([1, 2, 3, 4, 5])],
      ],
    }),
  // Node 3 is cut off while entries are committed. Its careless voters then elect it.
  broken: () =>
    simulate({
      seed: 11,
      careless: true,
      endAt: 2500,
      writes: 16,
      script: [
        [
          700,
          c => {
            const lead = leaderOf(c),
              away = (lead % 3) + 1;
            c.away = away;
            c.partition(
              [away],
              [1, 2, 3].filter(id => id !== away),
            );
          },
        ],
        [1400, c => c.partition([1, 2, 3])],
      ],
    }),
};
