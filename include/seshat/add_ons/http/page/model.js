// model.js - a run as a list of events, and the state of the cluster after each of them.
//
//   push(event) ──> events, messages, requests, checks
//   stateAt(position) ──> the state after the event at that position
//
// A state is never changed: each event makes a new one that shares all unchanged parts with the one
// before. So every 256th state is kept as it is, and stepping back replays at most 255 events.
// Positions count from the first event ever seen; a live page forgets old events and keeps counting.
"use strict";

const kCheckpointEvery = 256;
const kLongestTravelMs = 2000; // a message whose end is later is not looked for

// What a reader must not miss.
const kDecisive = new Set([
  "leader",
  "candidate",
  "vote_given",
  "truncated",
  "crash",
  "stop",
  "start",
  "partition",
  "fault",
  "snapshot",
  "members",
  "unreachable",
  "reachable",
  "paused",
  "resumed",
  "violation",
]);
const isDecisive = event => (kDecisive.has(event.kind) && !event.pre) || event.commitsOld;

const kSilences = new Set(["crash", "stop", "paused", "unreachable"]);
const kFaults = new Set([...kSilences, "start", "partition", "fault"]);

// Whether this event ends the work of a leader. state: before the event.
function losesLeader(event, { nodes }) {
  const isReplaced = id =>
    Object.values(nodes).some(other => other.role === "leader" && other.term > nodes[id].term);
  const leads = id => nodes[id]?.role === "leader" && nodes[id].up && !isReplaced(id);
  if (event.kind !== "partition") return kSilences.has(event.kind) && leads(event.node);
  const isMinority = side => 2 * side.length <= Object.keys(nodes).length;
  return (event.sides ?? []).some(side => side.some(leads) && isMinority(side));
}

// The reply MOVED, which is not a fault.
const isRedirection = reply => reply.ok === false && /^MOVED/.test(reply.text);

// A new node: it has not taken part in any term yet.
const isFirstStart = event => event.kind === "start" && !event.term;

const kUnknownNode = {
  up: true,
  role: "follower",
  term: 0,
  leader: 0,
  vote: 0,
  votes: [],
  since: 0,
  lease: 0,
  timer: null, // {since, timeout} on the time axis
  log: [], // runs of equal terms: [first index, term]; term 0: not known
  first: 1,
  last: 0,
  durable: 0,
  committed: 0,
  applied: 0,
  progress: [], // of a leader: [node, next index, match index]
  members: null,
  figures: null,
  unreachable: false,
  paused: false,
};

// ---- Logs as runs of terms ----------------------------------------------------------------------

// The term of an entry; 0: not known, or there is no such entry.
function termAt(node, index) {
  if (index > node.last || index < 1) return 0;
  for (let i = node.log.length - 1; i >= 0; i--) {
    if (node.log[i][0] <= index) return node.log[i][1];
  }
  return 0;
}

function logBefore(log, from) {
  return log.length === 0 || log[log.length - 1][0] < from
    ? log
    : log.filter(([first]) => first < from);
}

function logWith(node, first, term) {
  const log = [...logBefore(node.log, first)];
  const before = Math.min(node.last, first - 1);
  if (before < first - 1) log.push([before + 1, 0]); // events were missed
  if (log.length === 0 || log[log.length - 1][1] !== term || before === 0) log.push([first, term]);
  return log;
}

// ---- What each kind of event changes in its node ------------------------------------------------

const fullState = e => ({
  role: (e.role ?? "follower").replace("_", "-"),
  leader: e.leader ?? 0,
  vote: e.vote ?? 0,
  log: e.log ?? [],
  first: e.first ?? 1,
  last: e.last ?? 0,
  durable: e.durable ?? e.last ?? 0,
  committed: e.committed ?? 0,
  applied: e.applied ?? 0,
  progress: e.progress ?? [],
  unreachable: false,
});

const newRole = role => (node, e, at) => ({
  role,
  leader: e.leader ?? 0,
  votes: [e.node],
  since: at,
  lease: 0,
  progress: role === "leader" ? node.progress : [],
});

const kEffects = {
  start: (node, e, at) => ({
    ...kUnknownNode,
    ...fullState(e),
    members: e.members ?? node.members,
    since: at,
  }),
  crash: (node, e, at) => ({
    up: false,
    paused: false,
    role: "follower",
    leader: 0,
    timer: null,
    progress: [],
    lease: 0,
    since: at,
    last: node.durable,
    log: logBefore(node.log, node.durable + 1),
  }),
  stop: (node, e, at) => kEffects.crash(node, e, at),
  follower: newRole("follower"),
  pre_candidate: newRole("pre-candidate"),
  candidate: (node, e, at) => ({ ...newRole("candidate")(node, e, at), vote: e.node }),
  leader: (node, e, at) => ({ ...newRole("leader")(node, e, at), leader: e.node, timer: null }),
  timer: (node, e, at) => ({ timer: { since: at - (e.elapsed ?? 0), timeout: e.timeout } }),
  vote_given: (node, e) => (e.pre ? {} : { vote: e.to }),
  appended: (node, e) => ({
    log: logWith(node, e.first, e.entry_term),
    last: e.last,
    durable: Math.min(node.durable, e.first - 1),
  }),
  truncated: (node, e) => ({
    log: logBefore(node.log, e.from),
    last: Math.min(node.last, e.from - 1),
    durable: Math.min(node.durable, e.from - 1),
  }),
  durable: (node, e) => ({ durable: e.last, last: Math.max(node.last, e.last) }),
  committed: (node, e) => ({ committed: e.last }),
  applied: (node, e) => ({ applied: e.last, committed: Math.max(node.committed, e.last) }),
  progress: (node, e) => ({ progress: e.peers }),
  lease: (node, e, at) => ({ lease: e.until ? at + e.until - e.time : 0 }),
  members: (node, e) => ({ members: e.members }),
  snapshot: (node, e) =>
    e.what !== "installed" || (e.to && e.to !== e.node)
      ? {}
      : {
          log: [],
          first: e.last + 1,
          last: e.last,
          durable: e.last,
          committed: e.last,
          applied: e.last,
        },
  compacted: (node, e) => ({ first: e.first }),
  received: (node, e) =>
    e.ok && /VoteReply$/.test(e.message) && !node.votes.includes(e.from)
      ? { votes: [...node.votes, e.from] }
      : {},
  state: (node, e) => ({
    ...fullState(e),
    up: true,
    members: e.members ?? node.members,
    progress: e.progress ?? node.progress,
  }),
  figures: (node, e) => ({ figures: e }),
  paused: () => ({ paused: true }),
  resumed: () => ({ paused: false }),
  // A live page has noticed this itself. It ends with the next full state.
  unreachable: () => ({ unreachable: true }),
};

function nextState(state, event) {
  if (event.kind === "partition")
    return { ...state, sides: event.sides?.length > 1 ? event.sides : null };
  if (!event.node || event.kind === "request" || event.kind === "reply") return state;
  if (event.kind === "removed") {
    const { [event.node]: removed, ...nodes } = state.nodes;
    return { ...state, nodes };
  }
  const node = state.nodes[event.node] ?? kUnknownNode;
  const change = kEffects[event.kind]?.(node, event, event.at) ?? {};
  const term = event.term ?? node.term;
  const up = change.up ?? (node.up || event.kind === "reachable");
  return { ...state, nodes: { ...state.nodes, [event.node]: { ...node, ...change, up, term } } };
}

// ---- The run ------------------------------------------------------------------------------------

class Model {
  // keep: how many events stay in memory; older ones are forgotten.
  constructor({ keep = Infinity } = {}) {
    this.keep = keep;
    this.base = 0; // position of events[0]
    this.events = [];
    this.checkpoints = [{ nodes: {}, sides: null }]; // before events[0], events[256], ...
    this.latest = this.checkpoints[0];
    this.cursor = null;
    this.messages = new Messages();
    this.requests = new Map(); // "client/number" -> request
    this.origins = new Map(); // "index/term" -> position of the event that made the entry
    this.marks = { election: [], lost: [], violation: [], fault: [], decisive: [], write: [] };
    this.loads = new Map(); // node -> [time, requests a second], of the last minutes
    this.checks = new Checks();
  }

  get first() {
    return this.base;
  }
  get end() {
    return this.base + this.events.length;
  } // one after the last position
  get startTime() {
    return this.events[0]?.at ?? 0;
  }
  get endTime() {
    return this.events[this.events.length - 1]?.at ?? 0;
  }
  at(position) {
    return this.events[position - this.base];
  }

  // event.at: its place on the time axis, which never goes back.
  push(event) {
    const position = this.end;
    event.at = Math.max(event.at ?? event.time, this.endTime);
    const before = this.latest;
    this.latest = nextState(before, event);
    if (losesLeader(event, before)) event.losesLeader = true;
    if (event.kind === "committed") this.noteOldTerm(event);
    this.events.push(event);
    if (this.events.length % kCheckpointEvery === 0) this.checkpoints.push(this.latest);
    this.messages.see(event, position);
    this.noteRequest(event, position);
    this.mark(event, position);
    for (const broken of this.checks.see(event, position, before, this.latest)) {
      this.marks.violation.push(broken.position);
    }
    if (this.events.length > this.keep) this.forget();
    return position;
  }

  // The mistake of Figure 8: a leader is the first to commit an entry, and that is of an earlier
  // term. A live page misses events, so it can't know who was the first.
  noteOldTerm(event) {
    const node = this.latest.nodes[event.node];
    const term = termAt(node, event.last);
    const isFirst = this.keep === Infinity && event.last > this.checks.committed.last;
    if (node.role === "leader" && isFirst && term > 0 && term < node.term) event.commitsOld = term;
  }

  noteRequest(event, position) {
    if (event.kind === "appended") {
      const key = event.last + "/" + event.entry_term;
      if (!this.origins.has(key)) this.origins.set(key, position);
    }
    if (event.kind !== "request" && event.kind !== "reply") return;
    const key = event.client + "/" + event.request;
    const known = this.requests.get(key);
    if (event.kind === "request") {
      if (!known) this.requests.set(key, { key, ...event, asked: position, answered: Infinity });
    } else if (known) {
      Object.assign(known, {
        answered: position,
        doneAt: event.at,
        ok: event.ok,
        answer: event.text,
        took: event.took,
        isRedirected: isRedirection(event),
      });
      if (known.write) this.marks.write.push(position);
    }
  }

  noteLoad({ node, at, writes, reads }) {
    const load = this.loads.get(node) ?? [];
    this.loads.set(node, [...load.slice(-600), [at, writes + reads]]);
  }

  mark(event, position) {
    if (event.kind === "figures") this.noteLoad(event);
    if (isDecisive(event)) this.marks.decisive.push(position);
    if (event.kind === "leader") this.marks.election.push(position);
    if (event.kind === "lost") this.marks.lost.push(position);
    if (event.kind === "violation") this.marks.violation.push(position);
    const isFault = kFaults.has(event.kind) && !isFirstStart(event);
    if (isFault) this.marks.fault.push(position);
  }

  // Drops the oldest quarter, up to a checkpoint.
  forget() {
    const steps = Math.ceil(this.keep / 4 / kCheckpointEvery);
    const count = steps * kCheckpointEvery;
    this.events.splice(0, count);
    this.checkpoints.splice(0, steps);
    this.base += count;
    this.cursor = null;
    this.messages.forget(this.base);
    for (const kind of Object.keys(this.marks)) {
      this.marks[kind] = this.marks[kind].filter(position => position >= this.base);
    }
    for (const [key, request] of this.requests) {
      if (request.asked < this.base) this.requests.delete(key);
    }
    for (const [key, position] of this.origins) {
      if (position < this.base) this.origins.delete(key);
    }
  }

  // The state after the event at `position`; before the first event with first - 1.
  stateAt(position) {
    const offset = Math.min(position, this.end - 1) - this.base + 1; // events to apply
    if (offset === this.events.length) return this.latest;
    const nearest = Math.floor(offset / kCheckpointEvery);
    let done = nearest * kCheckpointEvery;
    let state = this.checkpoints[nearest];
    if (this.cursor && this.cursor.done >= done && this.cursor.done <= offset)
      ({ done, state } = this.cursor);
    for (; done < offset; done++) state = nextState(state, this.events[done]);
    this.cursor = { done, state };
    return state;
  }

  // The last position whose event is not later than `time`; first - 1: there is none.
  positionAt(time) {
    let low = 0,
      high = this.events.length;
    while (low < high) {
      const middle = (low + high) >> 1;
      if (this.events[middle].at <= time) low = middle + 1;
      else high = middle;
    }
    return this.base + low - 1;
  }
}

// ---- Messages -----------------------------------------------------------------------------------

// Connects what was sent with what was received or lost. Equal messages are matched in order.
class Messages {
  constructor() {
    this.list = []; // in the order in which they were sent
    this.waiting = new Map(); // id -> messages that have not arrived
    this.byEvent = new Map(); // position of sent, received or lost -> message
    this.matches = new Map(); // "from>to" -> the match index that was last acknowledged
  }

  see(event, position) {
    if (event.kind === "sent") {
      this.nameAnswer(event);
      return this.add({ ...event, from: event.node }, position);
    }
    if (event.kind !== "received" && event.kind !== "lost") return;
    const message =
      this.waiting.get(event.id)?.shift() ??
      (event.kind === "lost" ? this.add({ ...event, at: event.at }, position, true) : null);
    if (!message) return;
    if (this.waiting.get(event.id)?.length === 0) this.waiting.delete(event.id);
    event.message = message.message;
    message.end = position;
    message.endAt = event.at;
    if (event.kind === "lost")
      Object.assign(message, { lost: event.why ?? "lost", packet: event.packet });
    this.byEvent.set(position, message);
  }

  // An acknowledgement that says nothing new about the log answers a heartbeat.
  nameAnswer(event) {
    const back = event.to + ">" + event.node;
    if (event.message === "AppendEntries" && !this.matches.has(back)) this.matches.set(back, 0);
    if (event.message !== "AppendEntriesReply" || !event.ok) return;
    const way = event.node + ">" + event.to;
    if ((this.matches.get(way) ?? event.match) === event.match) event.message = "HeartbeatReply";
    this.matches.set(way, event.match);
  }

  add(event, position, gone = false) {
    const message = {
      ...event,
      start: position,
      startAt: event.at,
      end: Infinity,
      endAt: Infinity,
      lost: "",
    };
    this.list.push(message);
    this.byEvent.set(position, message);
    if (gone) return message;
    if (!this.waiting.has(event.id)) this.waiting.set(event.id, []);
    this.waiting.get(event.id).push(message);
    return message;
  }

  // Messages that are under way after the event at `position`, and those lost up to `linger` ms ago.
  // Each counts as under way for at least `travel` ms, and a reply for twice as long.
  flying(position, time, linger, travel = 0) {
    const found = [];
    for (let i = this.sentUpTo(position) - 1; i >= 0; i--) {
      const message = this.list[i];
      if (time - message.startAt > kLongestTravelMs) break;
      const known = message.endAt < Infinity || time - message.startAt < 50;
      const shownMs = message.message.endsWith("Reply") ? 2 * travel : travel;
      const travels =
        (known && message.end > position) || (!message.lost && time - message.startAt < shownMs);
      const wasLost = message.lost && message.end <= position && time - message.endAt <= linger;
      if (travels || wasLost) found.push(message);
    }
    return found.reverse();
  }

  // How many messages were sent at or before `position`.
  sentUpTo(position) {
    let low = 0,
      high = this.list.length;
    while (low < high) {
      const middle = (low + high) >> 1;
      if (this.list[middle].start <= position) low = middle + 1;
      else high = middle;
    }
    return low;
  }

  // The middle one of all travel times, in ms; it decides how slowly a replay plays.
  typicalTravel() {
    const times = this.list
      .filter(m => m.end < Infinity && !m.lost && m.endAt > m.startAt)
      .slice(0, 5000)
      .map(m => m.endAt - m.startAt)
      .sort((a, b) => a - b);
    return times[times.length >> 1] ?? 5;
  }

  forget(base) {
    this.list = this.list.filter(message => message.start >= base);
    for (const position of this.byEvent.keys()) if (position < base) this.byEvent.delete(position);
    for (const [id, messages] of this.waiting) {
      const left = messages.filter(message => message.start >= base);
      if (left.length) this.waiting.set(id, left);
      else this.waiting.delete(id);
    }
  }
}

// ---- Reading ------------------------------------------------------------------------------------

// One JSON object a line. A line that is cut off (the program ended while it wrote) is left out.
function parseEvents(text) {
  const events = [];
  for (const line of text.split("\n")) {
    if (!line.startsWith("{")) continue;
    try {
      events.push(JSON.parse(line));
    } catch {
      /* cut off */
    }
  }
  return events;
}

// The Raft groups of a cluster. Events without a group concern all of them.
function groupsOf(events) {
  const groups = new Set();
  for (const { group } of events) if (group !== undefined) groups.add(group);
  return [...groups].sort((a, b) => a - b);
}
