// explain.js - every kind of event and message in plain English: what happened, why, and where the
// paper and raft.hpp say so.
//
// A new kind is one new row. `code` names functions of raft.hpp; the page is built with their text,
// and the build fails if one of them does not exist.
"use strict";

const kSections = {
  5.1: "Raft basics",
  5.2: "Leader election",
  5.3: "Log replication",
  5.4: "Safety",
  "5.4.1": "Election restriction",
  "5.4.2": "Committing entries from previous terms",
  "5.4.3": "Safety argument",
  5.5: "Follower and candidate crashes",
  5.6: "Timing and availability",
  6: "Cluster membership changes",
  7: "Log compaction",
  8: "Client interaction",
};

const entries = (first, last) =>
  first === last || last === undefined ? `entry ${first}` : `entries ${first} to ${last}`;
const nodes = list => (list?.length ? list.join(", ") : "none");
const upTo = e => `up to entry ${e.last}`;
const who = e => `Node ${e.node}${e.losesLeader ? ", the leader," : ""}`;

const kAnswers = {
  open: "It was not answered. The client can't know whether it took effect.",
  failed: "The request may have had no effect, or an unknown one. The error says which.",
  redirected: "This node does not lead, so it answers MOVED. The client asks the leader next.",
  done: "A write is answered when it is committed and applied. It survives the crash of any minority.",
};

// Instead of the row `committed`.
const kCommitOfOldTerm = {
  title: e =>
    `The mistake: node ${e.node}, the leader of term ${e.term}, counts entry ${e.last} of the ` +
    `earlier term ${e.commitsOld} as committed`,
  paper: "5.4.2",
  code: "advance_commit",
  why: () =>
    "A majority has the entry, but that is not enough: a node whose log ends in a later term can " +
    "still win an election and replace it (Figure 8). A leader may count only entries of its own term.",
};

const kKinds = {
  start: {
    title: e => `Node ${e.node} started`,
    paper: "5.5",
    code: "Raft",
    why: e =>
      e.last > 0
        ? "It continues with what it had on disk: its term, its vote and its log. It starts as a " +
          "follower, whatever it was before."
        : "It starts as a follower with an empty log, as every new node does.",
  },
  crash: {
    title: e => `${who(e)} died`,
    paper: "5.5",
    code: "synced",
    why: () =>
      "It loses everything that was not on disk yet. The others notice only that it no longer " +
      "answers.",
  },
  stop: {
    title: e => `${who(e)} stopped`,
    paper: "5.5",
    code: "synced",
    why: () =>
      "Its process ended in an orderly way. The others continue if they are still a majority.",
  },
  paused: {
    title: e => `${who(e)} was paused`,
    paper: "5.5",
    why: () => "Its process is frozen. The others can't tell that from a crash.",
  },
  resumed: {
    title: e => `Node ${e.node} runs again`,
    paper: "5.1",
    code: "process_message_term",
    why: () => "It still has its old term and role. The first message of a later term changes them.",
  },
  follower: {
    title: e =>
      e.leader
        ? `Node ${e.node} follows node ${e.leader} in term ${e.term}`
        : `Node ${e.node} is a follower in term ${e.term} and knows no leader`,
    paper: "5.1",
    code: "become_follower process_message_term",
    why: e =>
      /^node/.test(e.why)
        ? "Every node that learns of a higher term, or of the leader of its own term, follows."
        : "",
  },
  pre_candidate: {
    title: e => `Node ${e.node} asks who would vote for it`,
    paper: "thesis 9.6",
    code: "become_pre_candidate tick_follower",
    why: () =>
      "This pre-vote changes nothing yet. So a node that was cut off does not disturb a " +
      "working leader when it returns.",
  },
  candidate: {
    title: e => `Node ${e.node} is a candidate for term ${e.term}`,
    paper: "5.2",
    code: "become_candidate request_votes",
    why: () => "It starts a new term, votes for itself and asks all others for their votes.",
  },
  leader: {
    title: e => `Node ${e.node} is the leader of term ${e.term}`,
    paper: "5.2",
    code: "count_votes become_leader",
    why: () =>
      "It first appends an empty entry (a no-op): once that is committed, everything before " +
      "it is committed, too.",
  },
  timer: {
    title: e => `Node ${e.node} restarted its election timer`,
    paper: "5.2",
    code: "reset_election_timer election_timed_out",
    why: e =>
      `If it hears from no leader for ${Math.round(e.timeout)} ms, it starts an election. The ` +
      "time is random, so that two nodes rarely start one together.",
  },
  vote_given: {
    title: e =>
      e.pre
        ? `Node ${e.node} would vote for node ${e.to}`
        : `Node ${e.node} votes for node ${e.to} in term ${e.term}`,
    paper: "5.4.1",
    code: "handle(RequestVote) log_is_up_to_date",
    why: e =>
      e.pre
        ? "It has not heard from a leader lately, and the log of the other node is not behind " +
          "its own."
        : "It has voted for nobody else in this term, and the log of the candidate is not " +
          "behind its own. The vote is on disk before it is sent.",
  },
  vote_refused: {
    title: e => `Node ${e.node} refuses its vote to node ${e.to}`,
    paper: "5.4.1",
    code: "handle(RequestVote) log_is_up_to_date",
    why: () =>
      "A node votes once in a term, and only for a candidate whose log is not behind its own.",
  },
  appended: {
    title: e => `Node ${e.node} appended ${entries(e.first, e.last)} of term ${e.entry_term}`,
    paper: "5.3",
    code: "append_as_leader append_from_leader",
    why: e =>
      ({
        "no-op":
          "A new leader appends an empty entry, because it may commit older entries only " +
          "together with one of its own term.",
        members:
          "This entry changes the members of the cluster. It takes effect at once, before it " +
          "is committed.",
      })[e.type] ?? "The entry is in memory now. It counts only when it is on disk.",
  },
  truncated: {
    title: e => `Node ${e.node} removed its entries from ${e.from} on`,
    paper: "5.3",
    code: "truncate_conflicting_entries",
    why: () =>
      "They conflict with the log of the leader, so they were never committed. The entries of " +
      "the leader take their place.",
  },
  durable: {
    title: e => `Node ${e.node} has its log on disk ${upTo(e)}`,
    paper: "5.3",
    code: "synced",
    why: () => "Only now does this node count towards the majority that commits an entry.",
  },
  committed: {
    title: e => `Node ${e.node} knows that the log is committed ${upTo(e)}`,
    paper: "5.4.2",
    code: "advance_commit append_from_leader",
    why: () =>
      "A majority has these entries on disk, and the last of them is of the term of the " +
      "leader. They can never be lost or changed.",
  },
  applied: {
    title: e => `Node ${e.node} applied the log ${upTo(e)}`,
    paper: "5.3",
    code: "take_ready",
    why: () =>
      "Every node executes the committed entries in the same order, so all nodes get the same " +
      "data.",
  },
  progress: {
    title: e => `Node ${e.node} knows more about its followers`,
    paper: "5.3",
    code: "advance_match_index lower_next_index",
    why: () =>
      "For each follower, the leader remembers the next entry to send, and up to where the " +
      "log is known to match.",
  },
  lease: {
    title: e => (e.until ? `Node ${e.node} has a lease` : `Node ${e.node} has no lease any more`),
    paper: "thesis 6.4",
    code: "process_heartbeat_acks has_lease",
    why: e =>
      e.until
        ? "A majority answered its heartbeat and will vote for nobody else for a while. Until " +
          "then, the leader may answer reads by itself."
        : "Before it answers a read, it must ask a majority whether it still leads.",
  },
  members: {
    title: e => `Node ${e.node}: the voters are ${nodes(e.members.voters)}`,
    paper: "6",
    code: "adopt_configuration advance_configuration",
    why: e =>
      e.members.outgoing?.length
        ? "This is a joint configuration: every decision also needs a majority of the old " +
          `voters (${nodes(e.members.outgoing)}).`
        : "A node uses the newest configuration in its log, committed or not.",
  },
  snapshot: {
    title: e =>
      ({
        made: `Node ${e.node} made a snapshot`,
        sending: `Node ${e.node} sends a snapshot to node ${e.to}`,
        installed: `Node ${e.node} installed a snapshot`,
        failed: `Node ${e.node}: the snapshot failed`,
      })[e.what] + (e.last ? ` ${upTo(e)}` : ""),
    paper: "7",
    code: "schedule_snapshot installed",
    why: () =>
      "A snapshot replaces the log up to its last entry. A follower needs it if the leader " +
      "has already deleted the entries that come next.",
  },
  compacted: {
    title: e => `Node ${e.node} deleted its log before entry ${e.first}`,
    paper: "7",
    code: "compactable_index",
    why: () => "These entries are applied, and no member that can be reached needs them.",
  },
  sent: { title: e => `Node ${e.node} sent ${e.message} to node ${e.to}` },
  received: { title: e => `Node ${e.node} received ${e.message} from node ${e.from}` },
  lost: {
    title: e => `${e.message} from node ${e.from} to node ${e.to} was lost`,
    paper: "5.1",
    code: "tick_leader",
    why: e => whyLost(e.why),
  },
  partition: {
    title: e =>
      e.sides?.length > 1
        ? `The network split${e.losesLeader ? " and cut the leader off" : ""}: ` +
          e.sides.map(side => `node${side[1] ? "s" : ""} ${side.join(", ")}`).join(" apart from ")
        : "The network is whole again",
    paper: "5.4",
    code: "tick_leader",
    why: e =>
      e.sides?.length > 1
        ? "Nodes on different sides can't reach each other. Only a side with a majority can " +
          "elect a leader and commit entries."
        : "The nodes learn the latest term, and entries that were never committed are replaced.",
  },
  fault: {
    title: e => capitalized(e.text ?? "a fault"),
    why: () => "The simulator makes faults on purpose. Raft has to stay safe with all of them.",
  },
  request: {
    title: e => `Client ${e.client} asks node ${e.node}: ${e.text ?? "a request"}`,
    paper: "8",
    code: "propose read",
    why: () => "Only the leader can answer. A write becomes an entry of its log.",
  },
  reply: {
    title: e =>
      isRedirection(e)
        ? `Node ${e.node} sent the client to the leader`
        : `Client ${e.client} got ` +
          `${e.ok === false ? "an error" : "its answer"}${e.text ? ": " + e.text : ""}`,
    paper: "8",
    code: "applied read",
    why: e => kAnswers[isRedirection(e) ? "redirected" : e.ok === false ? "failed" : "done"],
  },
  state: {
    title: e => `Node ${e.node} reported its full state`,
    why: () => "A live node does this about once a second, and when the page connects.",
  },
  cluster: {
    title: () => "The addresses of the members are known",
    why: () => "The page listens to each of them.",
  },
  processes: { title: () => "The script of the cluster reported the state of its processes" },
  figures: { title: e => `Node ${e.node} reported its figures` },
  left_out: {
    title: e => `Node ${e.node} left out ${e.count} events`,
    why: () =>
      "There were more events than the page could receive. The next full state makes up for them.",
  },
  unreachable: {
    title: e => `${who(e)} can't be reached from this browser`,
    paper: "5.5",
    why: () =>
      "It may be down, or only the way to it is interrupted. What is shown of it is what it " +
      "said last.",
  },
  reachable: {
    title: e => `Node ${e.node} is back`,
    why: () => "The page receives its events.",
  },
  removed: {
    title: e => `Node ${e.node} is no longer a member`,
    paper: "6",
    why: () => "The cluster has changed its members.",
  },
  violation: {
    title: e => `Violation: ${e.property}`,
    paper: "5.4.3",
    code: "advance_commit",
    why: () => "This must never happen. See what led to it.",
  },
};

const kMessages = {
  RequestVote: {
    text: "A candidate asks for a vote.",
    paper: "5.2",
    code: "request_votes handle(RequestVote)",
  },
  PreVote: {
    text: "“Would you vote for me?” The receiver promises nothing.",
    paper: "thesis 9.6",
    code: "request_votes handle(RequestVote)",
  },
  RequestVoteReply: {
    text: "The answer to a candidate.",
    paper: "5.2",
    code: "handle(RequestVoteReply) count_votes",
  },
  PreVoteReply: {
    text: "The answer to a pre-vote.",
    paper: "thesis 9.6",
    code: "handle(RequestVoteReply) count_votes",
  },
  AppendEntries: {
    text: "The leader sends new entries, with the index and term of the entry before them.",
    paper: "5.3",
    code: "send_entries handle(AppendEntries)",
  },
  Heartbeat: {
    text:
      "AppendEntries without entries: the leader shows that it is alive, and says what is " +
      "committed.",
    paper: "5.2",
    code: "broadcast_heartbeat follow_leader",
  },
  AppendEntriesReply: {
    text:
      "The follower says up to where its log on disk matches the log of the leader, or " +
      "where it does not match.",
    paper: "5.3",
    code: "acknowledge_append handle(AppendEntriesReply)",
  },
  HeartbeatReply: {
    text: "The follower still follows this leader.",
    paper: "5.2",
    code: "acknowledge_append process_heartbeat_acks",
  },
  TimeoutNow: {
    text: "The leader hands over: the receiver starts an election at once.",
    paper: "thesis 3.10",
    code: "advance_leadership_transfer handle(TimeoutNow)",
  },
  InstallSnapshot: {
    text: "The leader has deleted the entries that this follower needs, and sends a snapshot.",
    paper: "7",
    code: "handle(InstallSnapshot)",
  },
};

const kLosses = {
  partition: "The network was split between the two nodes.",
  crash: "The receiver was not running.",
  random: "The network dropped it.",
  "no connection": "There was no connection between the two nodes.",
};
const whyLost = why =>
  `${kLosses[why] ?? ""} Raft stays safe without it: the sender tries again later.`.trim();

// What happened: {title, why, paper, code}.
function explain(event) {
  const kind = event.commitsOld ? kCommitOfOldTerm : kKinds[event.kind];
  const row = kind ?? { title: e => `Node ${e.node}: ${e.kind}` };
  const message = kMessages[event.message];
  const about = event.kind === "sent" || event.kind === "received" ? message : null;
  const reason = event.why && event.kind !== "lost" ? sentence(event.why) + " " : "";
  return {
    title: row.title(event),
    why: reason + (about?.text ?? row.why?.(event) ?? (event.text ? sentence(event.text) : "")),
    paper: (!event.commitsOld && event.paper) || (about?.paper ?? row.paper),
    code: (about?.code ?? row.code ?? "").split(" ").filter(Boolean),
  };
}

const capitalized = text => text[0].toUpperCase() + text.slice(1);
const sentence = text => capitalized(text) + (/[.!?]$/.test(text) ? "" : ".");

// "§5.2 Leader election"; the thesis has other numbers.
function sectionName(paper) {
  if (!paper) return "";
  const thesis = /^thesis (.*)/.exec(paper);
  return thesis
    ? `Section ${thesis[1]} of Ongaro's thesis`
    : `§${paper} ${kSections[paper] ?? ""}`.trim();
}

const linkTo = paper =>
  paper.startsWith("thesis")
    ? "https://github.com/ongardie/dissertation"
    : "https://raft.github.io/raft.pdf";

const lastEntry = m => `entry ${m.last} of term ${m.entry_term}`;

const kDetails = {
  vote: m => (m.last ? `its log ends with ${lastEntry(m)}` : "its log is empty"),
  answer(m) {
    if (m.ok) return m.match === undefined ? "yes" : `yes, its log matches up to entry ${m.match}`;
    return m.prev ? `no, its log does not match at entry ${m.prev}` : "no";
  },
  snapshot: m => `up to ${lastEntry(m)}`,
  append: m =>
    [
      m.first && `${entries(m.first, m.last)} of term ${m.entry_term}`,
      m.prev ? `after entry ${m.prev}` : "from the start of the log",
      m.commit && `committed up to ${m.commit}`,
    ]
      .filter(Boolean)
      .join(", "),
};

// What a message says: "entries 4 to 6 of term 2, after entry 3, committed up to 3".
function messageDetails(m) {
  if (m.message === "TimeoutNow") return "";
  if (m.message.endsWith("Reply")) return kDetails.answer(m);
  if (m.message.endsWith("Vote")) return kDetails.vote(m);
  return m.message === "InstallSnapshot" ? kDetails.snapshot(m) : kDetails.append(m);
}

// ---- Which events matter ------------------------------------------------------------------------

const kQuiet = new Set(["timer", "progress", "figures", "state", "cluster", "left_out", "lease"]);

// Steps pass over these unless all events are shown.
function isQuiet(event) {
  return kQuiet.has(event.kind) || (event.message ?? "").startsWith("Heartbeat");
}

// The position of the fault that ended the last leader's work before `position`; -1: there is none.
function lossBefore(model, position) {
  const elected = model.marks.election.findLast(at => at < position) ?? -1;
  const isLoss = at => at > elected && at < position && model.at(at).losesLeader;
  const loss = model.marks.fault.findLast(isLoss) ?? -1;
  return loss >= 0 && !wasUndone(model, loss, position) ? loss : -1;
}

// Whether the leader was back before anybody missed it.
function wasUndone(model, loss, position) {
  const { node } = model.at(loss);
  for (let at = loss + 1; at <= position && at < model.end; at++) {
    const event = model.at(at);
    if (kElectionKinds.has(event.kind)) return false;
    const hasReturned = event.node === node && /^(resumed|reachable)$/.test(event.kind);
    if (node ? hasReturned : event.kind === "partition" && !(event.sides?.length > 1)) return true;
  }
  return false;
}

const kElectionKinds = new Set(["pre_candidate", "candidate", "vote_given", "leader"]);

// What led to an event: everything that could have influenced it, because it happened earlier on the
// same node, or on a node whose message arrived in time (Lamport's happened-before). Only decisions
// are returned, the latest `limit` of them, and the last mistake. An election begins with the loss of
// the leader, although no message tells of it.
function causesOf(model, position, around = [], limit = 12) {
  const event = model.at(position);
  const reached = { [event.node]: position }; // node -> its latest event that could matter
  for (const node of around) reached[node] = position; // further nodes to begin with
  const loss = kElectionKinds.has(event.kind) ? lossBefore(model, position) : -1;
  const causes = [];
  for (let at = position - 1; at >= model.first && at > loss && causes.length < limit; at--) {
    const earlier = model.at(at);
    const global = !earlier.node && earlier.kind !== "lost";
    if (!global && !(at <= (reached[earlier.node] ?? -1))) continue;
    if (earlier.kind === "received") {
      const sent = model.messages.byEvent.get(at);
      if (sent) reached[sent.from] = Math.max(reached[sent.from] ?? -1, sent.start);
    }
    if (isFirstStart(earlier)) continue;
    if (isDecisive(earlier) && earlier.kind !== "violation") causes.push(at);
  }
  const mistakes = model.marks.decisive.filter(at => at < position && model.at(at).commitsOld);
  const all = new Set([...causes, ...(loss < 0 ? [] : [loss]), ...mistakes.slice(-1)]);
  return [...all].sort((a, b) => a - b);
}
