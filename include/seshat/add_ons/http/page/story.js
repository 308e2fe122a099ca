// story.js - the run in a few sentences: who leads, the last write, the last change of leader.
// Also the buttons of a cluster that `make cluster` runs.
"use strict";

// "node 1", "nodes 1 and 3", "nodes 1, 2 and 4"
const named = ids =>
  ids.length === 1 ? `node ${ids[0]}` : `nodes ${ids.slice(0, -1).join(", ")} and ${ids.at(-1)}`;

// The nodes that this one can work with, including itself.
const partnersOf = (state, id) =>
  Object.keys(state.nodes).filter(other => isUp(state.nodes[other]) && canReach(state, id, other));

function hasMajority(state, id) {
  const voters = state.nodes[id].members?.voters?.map(String) ?? Object.keys(state.nodes);
  return 2 * partnersOf(state, id).filter(other => voters.includes(other)).length > voters.length;
}

// What the cluster does at this moment: [the main sentence, one more].
function headline(state) {
  const ids = Object.keys(state.nodes);
  if (ids.length === 0) return ["Connecting…", ""];
  const leader = leaderIn(state);
  if (ids.length === 1 && !isUp(state.nodes[ids[0]]))
    return ["The node has stopped.", "Start it again, or run <code>make cluster</code>."];
  // A node that the browser can't reach may be well.
  const unseen = ids.filter(id => state.nodes[id].unreachable && state.nodes[id].up);
  if (unseen.length > 0 && !(leader && hasMajority(state, leader))) {
    const followed = ids.map(id => state.nodes[id]).find(node => isUp(node) && node.leader)?.leader;
    const main = leader || followed ? `Node ${leader || followed} leads.` : "No leader is known.";
    return [main, `This page can't reach ${named(unseen)}.`];
  }
  if (leader && ids.length === 1)
    return [`Node ${leader} leads.`, "It is the only node, so a write needs only its disk."];
  if (leader && hasMajority(state, leader)) {
    const others = partnersOf(state, leader).filter(id => id !== leader);
    const apart = ids.filter(id => !canReach(state, leader, id));
    const copies = others.length ? `It copies every write to ${named(others)}.` : "";
    return [`Node ${leader} leads.`, copies + (apart.length ? ` It is cut off from ${named(apart)}.` : "")];
  }
  if (leader)
    return [`Node ${leader} has lost its majority.`, "It can't confirm any write on its own."];
  const able = ids.filter(id => isUp(state.nodes[id]) && hasMajority(state, id));
  if (able.length === 0)
    return ["Nobody can lead.", "Writes are refused until a majority of the nodes is back."];
  const asking = able.filter(id => state.nodes[id].role.endsWith("candidate"));
  if (asking.length === 0)
    return ["Nobody leads.", "The first node whose timer runs out starts an election."];
  return ["Nobody leads.", `${capitalized(named(asking))} ask${asking[1] ? "" : "s"} for votes.`];
}

// Which node has the primary of SQL. If nodes disagree, most of them decide. Empty: there is no SQL.
function sqlNews({ nodes }) {
  const reports = Object.values(nodes).filter(node => isUp(node) && node.figures?.sql);
  if (reports.length === 0) return "";
  // Figures are up to a second old. A node that the browser can't reach may be well.
  const hasStopped = id => nodes[id] && (!nodes[id].up || nodes[id].paused);
  const ids = reports.map(node => node.figures.sql_primary).filter(id => id && !hasStopped(id));
  const count = id => ids.filter(other => other === id).length;
  const [primary] = [...ids].sort((a, b) => count(b) - count(a));
  if (!primary) return "SQL has no primary.";
  const waits = reports.includes(nodes[primary]) && nodes[primary].figures.sql_commits_wait;
  return `Node ${primary} has the SQL primary${waits ? ", but commits wait until a majority has a copy" : ""}.`;
}

function drawHeadline({ state }) {
  const [main, more] = headline(state);
  return `${tag("b", {}, main)} ${more} ${escaped(sqlNews(state))}`.trimEnd();
}

// ---- Three steps --------------------------------------------------------------------------------

// News that is not shown in green.
const badNews = text => ({ bad: text });

function lastWrite({ model }, { state, position }) {
  const reply = model.at(model.marks.write.findLast(at => at <= position) ?? -1);
  if (!reply) {
    const count = Object.values(state.nodes).reduce((n, one) => n + (one.figures?.all_writes ?? 0), 0);
    return count > 0 && `Clients have made ${number(count)} write${count > 1 ? "s" : ""} so far.`;
  }
  const command = model.requests.get(reply.client + "/" + reply.request)?.text.toUpperCase();
  const start = `${moment(reply.at, 1000)}: a client sent ${command ?? "a write"}`;
  if (isRedirection(reply)) return `${start}. Node ${reply.node} sent the client to the leader.`;
  if (!reply.ok) return badNews(`${start}. Node ${reply.node} answered with an error (${reply.text}).`);
  return `${start}. Node ${reply.node} confirmed it after ${latency(reply.took)}.`;
}

function lastChange({ model }, { position }) {
  const pending = model.at(lossBefore(model, position + 1));
  if (pending) return badNews(`${explain(pending).title}. Nobody has taken over yet.`);
  const elected = model.marks.election.findLast(at => at <= position);
  const loss = elected !== undefined && model.at(lossBefore(model, elected));
  if (!loss) return false;
  const { node, at } = model.at(elected);
  const before = model.stateAt(lossBefore(model, elected));
  if (!isUp(before.nodes[node] ?? {}) || !hasMajority(before, String(node)))
    return `${explain(loss).title}. Node ${node} was elected when a majority was back.`;
  const seconds = ((at - loss.at) / 1000).toFixed(1);
  return `${explain(loss).title}. Node ${node} took over after ${seconds} s.`;
}

function drawSteps(run, view) {
  const leader = leaderIn(view.state);
  const isAlone = Object.keys(view.state.nodes).length === 1;
  const code = text => tag("code", {}, text);
  const noWrite = run.processes
    ? "Press “Write a key”."
    : `Try ${code("redis-cli " + (isAlone ? "" : "-c ") + "set greeting hello")}.`;
  const noChange = run.processes
    ? "Press “Kill the leader”."
    : `${isAlone ? "That needs three nodes. Stop this one, and run " : "Try "}` +
      `${code("make cluster")}: it starts three, with buttons that kill them.`;
  // [title, explanation, what has happened, what to try]
  const steps = [
    [
      "One node leads",
      "Clients send their writes to it. The other nodes follow it. Each election begins a new " +
        "term. The log is the list of all writes, and of a few entries that the leader adds itself.",
      leader ? `Node ${leader} leads now.` : badNews("Nobody leads now."),
    ],
    [
      "A write travels to the others",
      "The client gets its answer when a majority of the nodes has the write on disk.",
      lastWrite(run, view),
      noWrite,
    ],
    [
      "If the leader dies, another takes over",
      "The others notice the silence and vote. The winner has every confirmed write.",
      lastChange(run, view),
      noChange,
    ],
  ];
  const item = ([title, text, news, hint]) =>
    tag(
      "li",
      {},
      tag("h4", {}, title),
      tag("p", {}, text),
      news
        ? tag("p", { class: ["news", news.bad && "bad"] }, escaped(news.bad ?? news))
        : tag("p", { class: "hint" }, hint),
    );
  return tag("ol", {}, steps.map(item));
}

const kNewsShown = 6;

function drawNews({ model }, { position }) {
  const isRepeated = (at, i, all) =>
    i > 0 && explain(model.at(at)).title === explain(model.at(all[i - 1])).title;
  const recent = model.marks.decisive.filter(at => at <= position).slice(-2 * kNewsShown);
  const marks = recent.filter((...each) => !isRepeated(...each)).slice(-kNewsShown);
  if (marks.length === 0) return tag("p", { class: "hint" }, "None since you opened this page.");
  return eventsMarkup(model, marks);
}

// ---- Buttons ------------------------------------------------------------------------------------

// [action, text, explanation, whether it is possible]
const kNodeButtons = [
  ["kill", "kill", "End it with kill -9", ({ state }) => state !== "dead"],
  ["pause", "pause", "Freeze it with SIGSTOP", ({ state }) => state === "running"],
  ["cut-off", "cut off", "Cut it off from the other nodes", one => !one.cut_off && one.state !== "dead"],
  ["start", "start again", "Restart, resume or reconnect it", one => one.state !== "running" || one.cut_off],
];

const wayBack = ({ state, cut_off }) =>
  state === "paused" ? "resume" : state === "running" && cut_off && "reconnect";

function drawButtons({ processes, pressed }, { state }) {
  if (!processes) return "";
  const button = (action, text, isPossible, more) =>
    tag("button", { "data-press": action, disabled: !isPossible && "", ...more }, text);
  const leader = leaderIn(state);
  const isAlive = processes.some(one => String(one.node) === leader && one.state !== "dead");
  const rows = processes.map(one =>
    tag(
      "p",
      { role: "group", "aria-label": `Node ${one.node}` },
      tag("span", {}, `node ${one.node}`),
      kNodeButtons.map(([action, text, title, isPossible]) =>
        button(`${action}/${one.node}`, (action === "start" && wayBack(one)) || text, isPossible(one), { title }),
      ),
    ),
  );
  return [
    tag(
      "p",
      { class: "main" },
      button("write", "Write a key", true),
      button(`kill/${leader}`, "Kill the leader", isAlive),
    ),
    ...rows,
    pressed ? tag("p", { class: "bad", role: "alert" }, escaped(pressed)) : "",
  ].join("");
}
