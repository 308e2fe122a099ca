// checks.js - the five properties of Figure 3, checked after each event.
//
// They are checked against the events alone, without knowledge of the code that made them. What is
// not known (entries in a snapshot, events that were missed) is never counted as a violation.
"use strict";

const kProperties = [
  {
    name: "Election Safety",
    paper: "5.2",
    text: "At most one leader can be elected in a given term.",
    why:
      "A leader needs votes from a majority, and each node votes only once in a term. Two " +
      "majorities always share a node.",
    code: "handle(RequestVote) count_votes",
  },
  {
    name: "Leader Append-Only",
    paper: "5.3",
    text: "A leader never overwrites or deletes entries in its log; it only appends new entries.",
    why: "Only followers remove entries, when their log conflicts with the log of the leader.",
    code: "append_as_leader truncate_conflicting_entries",
  },
  {
    name: "Log Matching",
    paper: "5.3",
    text:
      "If two logs contain an entry with the same index and term, then the logs are " +
      "identical in all entries up to that index.",
    why:
      "A follower accepts new entries only if its log contains the entry that precedes " +
      "them, with the same term.",
    code: "handle(AppendEntries) append_from_leader",
  },
  {
    name: "Leader Completeness",
    paper: "5.4",
    text:
      "If an entry is committed in a term, it is present in the logs of the leaders of " +
      "all later terms.",
    why:
      "Nodes refuse their vote to a candidate whose log is less up to date than their own, " +
      "and a committed entry is on a majority of nodes.",
    code: "log_is_up_to_date advance_commit",
  },
  {
    name: "State Machine Safety",
    paper: "5.4.3",
    text:
      "If a node has applied an entry at an index, no other node will ever apply a " +
      "different entry for that index.",
    why: "Nodes apply only committed entries, and a committed entry never changes.",
    code: "advance_commit take_ready",
  },
];

// The known history of one kind of position: index -> term, as runs.
class History {
  constructor() {
    this.node = { log: [], last: 0 };
  }
  get last() {
    return this.node.last;
  }
  termAt(index) {
    return termAt(this.node, index);
  }
  extend(first, last, term) {
    this.node = { log: logWith(this.node, first, term), last };
  }
}

// The runs of equal terms of a log between two indexes: [first, last, term].
function runsBetween(node, from, to) {
  const runs = [];
  for (let i = 0; i < node.log.length; i++) {
    const first = Math.max(from, node.log[i][0]);
    const last = Math.min(to, node.last, (node.log[i + 1]?.[0] ?? Infinity) - 1);
    if (first <= last) runs.push([first, last, node.log[i][1]]);
  }
  return runs;
}

// The first index from `from` to `to` at which both logs have a known and different term; 0: none.
function firstDifference(one, other, from, to) {
  for (const [first, last, term] of runsBetween(one, from, to)) {
    for (const [start, , otherTerm] of runsBetween(other, first, last)) {
      if (term && otherTerm && term !== otherTerm) return start;
    }
  }
  return 0;
}

class Checks {
  constructor() {
    this.broken = {}; // name of the property -> {position, text, nodes}
    this.others = []; // what the simulator itself has reported
    this.leaders = new Map(); // term -> {node, log, last, position}
    this.committed = new History();
    this.commits = []; // [term, index]: in this term, everything up to here was committed
    this.applied = new History();
  }

  // Returns the properties that this event breaks for the first time.
  see(event, position, before, after) {
    const found = [];
    const breaks = (name, text, nodes = []) => {
      if (this.broken[name]) return;
      this.broken[name] = { name, position, text, nodes: [event.node, ...nodes] };
      found.push(this.broken[name]);
    };
    if (event.kind === "violation")
      this.others.push({ position, name: event.property, text: event.text });
    const node = after.nodes[event.node];
    if (!node) return found;
    const old = before.nodes[event.node] ?? kUnknownNode;
    if (node.role === "leader" && (old.role !== "leader" || old.term !== node.term))
      this.seeLeader(event, position, node, breaks);
    if (event.kind === "truncated" || event.kind === "appended")
      this.seeLog(event, old, after, breaks);
    if (node.committed > old.committed) this.seeCommitted(event, node, breaks);
    if (node.applied > old.applied) this.seeApplied(event, old, node, breaks);
    return found;
  }

  seeLeader(event, position, node, breaks) {
    const other = this.leaders.get(node.term);
    if (other && other.node !== event.node) {
      breaks(
        "Election Safety",
        `Nodes ${other.node} and ${event.node} both lead term ${node.term}.`,
        [other.node],
      );
    }
    if (!other)
      this.leaders.set(node.term, { node: event.node, log: node.log, last: node.last, position });
    if (event.kind !== "leader") return; // its log at the election is not known
    // A late winner of an old term need not have what a later leader has committed.
    const [, last] = this.commits.findLast(([term]) => term < node.term) ?? [0, 0];
    const lost = this.missing(node, last);
    if (lost) {
      breaks(
        "Leader Completeness",
        `Node ${event.node} leads term ${node.term}, but its log lacks the committed entry ` +
          `${lost}.`,
      );
    }
  }

  // The first committed entry that a log does not have; 0: it has all.
  missing(node, last) {
    const different = firstDifference(node, this.committed.node, 1, last);
    if (different) return different;
    return node.last < last && this.committed.termAt(node.last + 1) ? node.last + 1 : 0;
  }

  seeLog(event, old, after, breaks) {
    const first = event.kind === "truncated" ? event.from : event.first;
    // A live node may report the same entry twice.
    const isSame = event.kind === "appended" && termAt(old, first) === event.entry_term;
    if (old.role === "leader" && old.term === event.term && first <= old.last && !isSame) {
      breaks(
        "Leader Append-Only",
        `Node ${event.node} leads term ${event.term}, but it removed entries from ${first} on.`,
      );
    }
    if (event.kind !== "appended") return;
    const node = after.nodes[event.node];
    for (const [id, other] of Object.entries(after.nodes)) {
      if (other === node) continue;
      const different = this.mismatch(event, node, other);
      if (!different) continue;
      breaks(
        "Log Matching",
        `Nodes ${event.node} and ${id} both have entry ${Math.min(event.last, other.last)} of ` +
          "term " +
          `${event.entry_term}, but they differ at entry ${different}.`,
        [Number(id)],
      );
    }
  }

  // Only the new entries can make two logs agree at an index where they did not agree before.
  mismatch(event, node, other) {
    const common = Math.min(event.last, other.last);
    if (common < event.first || termAt(other, common) !== event.entry_term) return 0;
    return firstDifference(node, other, 1, common - 1);
  }

  seeCommitted(event, node, breaks) {
    const from = this.committed.last + 1;
    if (node.committed < from) return;
    this.commits.push([event.term, node.committed]);
    for (const [first, last, term] of runsBetween(node, from, node.committed))
      this.committed.extend(first, last, term);
    // A leader of a later term may have been elected already.
    for (const [term, leader] of this.leaders) {
      if (term <= event.term) continue;
      const lost = this.missing(leader, this.committed.last);
      if (lost) {
        breaks(
          "Leader Completeness",
          `Node ${event.node} committed entry ${lost} in term ${event.term}, ` +
            `but node ${leader.node}, the leader of term ${term}, does not have it.`,
          [leader.node],
        );
      }
    }
  }

  seeApplied(event, old, node, breaks) {
    const known = Math.min(node.applied, this.applied.last);
    const different = firstDifference(node, this.applied.node, old.applied + 1, known);
    if (different) {
      breaks(
        "State Machine Safety",
        `Node ${event.node} applied entry ${different} of term ${termAt(node, different)}; ` +
          `another node applied one of term ${this.applied.termAt(different)} there.`,
      );
    }
    for (const [first, last, term] of runsBetween(node, this.applied.last + 1, node.applied))
      this.applied.extend(first, last, term);
  }
}
