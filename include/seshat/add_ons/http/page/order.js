// order.js - merges the streams of a live cluster into one order, in which no effect stands before
// its cause.
//
//   add(source, event) ──> a queue for each source ──> take() ──> events, each with its time `at`
//
// Two rules decide the order:
// 1. Clocks. If the clocks of two sources seem to agree, they are trusted as they are. Only a clock
//    that is clearly off is moved, by its smallest observed delay.
// 2. Causes, which win over clocks. A message is received after it was sent, a vote comes after
//    its candidate, and a node follows a leader only after its election.
"use strict";

const kSettleMs = 400; // nodes send their events ten times a second; they wait this long
const kArrivalMs = 150; // a busy browser gets the streams one after the other
const kSameClockMs = 250; // a smaller difference may only be the delay of a stream
const kPatienceMs = 1000; // an event waits this long for a cause that has not arrived
const kRememberCauses = 20000;

// Names for what an event makes possible, and for what must have happened before it.
function nameOf({ kind, node, id, term }) {
  if (kind === "sent") return "sent " + id;
  return kind === "candidate" || kind === "leader" ? `${kind} ${node} ${term}` : undefined;
}

function causeOf({ kind, id, from, to, leader, term, pre }) {
  if (kind === "received") return { source: from, name: "sent " + id };
  if (kind === "vote_given" && !pre) return { source: to, name: `candidate ${to} ${term}` };
  if (kind === "follower" && leader) return { source: leader, name: `leader ${leader} ${term}` };
}

class Order {
  constructor() {
    this.sources = new Map(); // node; 0: the script that runs the cluster
    this.taken = new Set(); // names of events, the oldest first
    this.missed = new Set(); // names of causes that came too late
  }

  sourceOf(id) {
    if (!this.sources.has(id)) {
      // late: our clock minus its clock, at the quickest. time: of its latest event.
      this.sources.set(id, { queue: [], names: new Map(), late: Infinity, time: 0, open: false });
    }
    return this.sources.get(id);
  }

  add(id, event, now) {
    const source = this.sourceOf(id);
    const late = now - event.time;
    source.late = source.open ? Math.min(source.late, late) : late;
    source.open = true;
    // A request is reported together with its reply, so after the work that it has caused.
    let place = source.queue.length;
    while (event.kind === "request" && source.queue[place - 1]?.event.time > event.time) place--;
    source.queue.splice(place, 0, { event, arrived: now });
    source.time = Math.max(source.time, event.time);
    const name = nameOf(event);
    if (name) source.names.set(name, (source.names.get(name) ?? 0) + 1);
  }

  // An event of which only this is known: it came after everything that the source has reported.
  addLast(id, event, now) {
    const source = this.sourceOf(id);
    if (source.late === Infinity) source.late = 0;
    const time = source.open ? source.time : now - source.late;
    source.queue.push({ event: { ...event, time }, arrived: now });
  }

  // Nothing more will come from this source for now.
  close(id) {
    this.sourceOf(id).open = false;
  }

  offsetOf({ late }) {
    const similar = [...this.sources.values()].filter(other => other.late >= late - kSameClockMs);
    return Math.min(...similar.map(other => other.late));
  }

  // The events that are old enough, in their order.
  take(now) {
    const sources = [...this.sources.values()];
    for (const source of sources) source.offset = this.offsetOf(source);
    const headAt = ({ queue, offset }) => (queue[0]?.event.time ?? Infinity) + offset;
    const events = [];
    for (;;) {
      const first = sources.reduce((a, b) => (headAt(b) < headAt(a) ? b : a), sources[0]);
      if (!first || headAt(first) > now - kSettleMs) return events;
      if (first.queue[0].arrived > now - kArrivalMs) return events;
      const next = this.withoutMissingCause(first, now);
      if (!next) return events;
      const at = headAt(next);
      const { event } = next.queue.shift();
      if (this.note(next, event)) events.push(Object.assign(event, { at }));
    }
  }

  // The source whose next event has to come before that of `first`, or `first`. Null: wait.
  withoutMissingCause(first, now) {
    let source = first;
    for (let steps = 0; steps <= this.sources.size; steps++) {
      const { event, arrived } = source.queue[0];
      const cause = causeOf(event);
      const other = cause && this.sources.get(cause.source);
      if (!other || this.taken.has(cause.name)) return source;
      if (!other.names.has(cause.name)) {
        const hasPassed = other.time + other.offset > event.time + source.offset + kSameClockMs;
        return other.open && !hasPassed && now - arrived < kPatienceMs ? null : source;
      }
      source = other;
    }
    return first; // equal messages were confused with each other
  }

  // False: the event comes after its effect, for example from a node that was paused.
  note(source, event) {
    const cause = causeOf(event)?.name;
    if (event.kind === "received" && !this.taken.has(cause)) remember(this.missed, cause);
    const name = nameOf(event);
    if (!name) return true;
    const left = source.names.get(name) - 1;
    if (left > 0) source.names.set(name, left);
    else source.names.delete(name);
    remember(this.taken, name);
    return !this.missed.delete(name);
  }
}

function remember(names, name) {
  names.add(name);
  if (names.size > kRememberCauses) names.delete(names.values().next().value);
}
