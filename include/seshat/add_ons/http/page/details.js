// details.js - the explanation of whatever was picked: what happened, why, what the paper says, the
// lines of raft.hpp that do it, and what led to it.
//
// A pick is a letter and what follows: e:POSITION (an event), m:POSITION (a message), n:NODE,
// l:NODE:INDEX (a log entry), q:CLIENT/NUMBER (a request), p:NAME (a property of Figure 3).
//
// Each describe...() returns {title, at, text, rows, paper, code, more, causes}. The last five may be
// missing; `text`, `more` and the values of `rows` are markup.
"use strict";

const goTo = (position, text) => tag("button", { class: "go", "data-go": position }, text);
const goToTime = (model, position) => goTo(position, moment(model.at(position).at));
const bad = text => tag("strong", { class: "bad" }, escaped(text));
const listOf = code => (code ?? "").split(" ").filter(Boolean);

// The last event up to `position` that satisfies `test`; -1: there is none in memory.
function lastEvent(model, position, test) {
  let at = position;
  while (at >= model.first && !test(model.at(at))) at--;
  return at >= model.first ? at : -1;
}

// ---- Events and messages ------------------------------------------------------------------------

function describeEvent({ model, about }, position) {
  const event = model.at(position);
  if (!event) return null;
  const message = model.messages.byEvent.get(position);
  if (message && event.kind === "lost") return describeMessage({ model, about }, message.start);
  const { title, why, paper, code } = explain(event);
  const broken = Object.values(model.checks.broken).filter(fault => fault.position === position);
  const faults = broken.map(
    ({ name, text }) => `</p><p>${bad(`This breaks ${name}.`)} ${escaped(text)}`,
  );
  const isAlone = kQuiet.has(event.kind) || message;
  return {
    title,
    at: event.at,
    text: escaped(event.kind === "violation" ? `${sentence(event.text)} ${why}` : why) + faults.join(""),
    rows: message && [["says", escaped(messageDetails(event))]],
    paper,
    code,
    causes: isAlone
      ? []
      : causesOf(
          model,
          position,
          event.kind === "violation" ? Object.keys(model.stateAt(position).nodes) : [],
        ),
  };
}

// The command that repeats the run, but delivers this lost message.
function deliverMarkup(command, packet) {
  const text = tag("code", {}, escaped(command.replace("PACKET", packet)));
  const copy = tag("button", { "data-copy": "" }, "Copy");
  return `<h3>From here, with this message delivered</h3><p class="copy">${text}${copy}</p>`;
}

function describeMessage({ model, about }, start) {
  const message = model.messages.byEvent.get(start);
  if (!message) return null;
  const { text = "", paper, code } = kMessages[message.message] ?? {};
  const command = message.packet !== undefined && about.deliver_command;
  const took = short(message.endAt - message.startAt);
  const end =
    message.end < Infinity && goToTime(model, message.end) + (took > 0 ? `, after ${took} ms` : "");
  const loss = message.lost && `${bad("It was lost.")} ${escaped(whyLost(message.lost))}`;
  return {
    title: `${message.message} from node ${message.from} to node ${message.to}`,
    at: message.startAt,
    text: escaped(text) + " " + loss,
    rows: [
      ["says", escaped(messageDetails(message))],
      ["term", message.term],
      ["sent", goToTime(model, message.start)],
      [message.lost ? "lost" : "received", end],
    ],
    paper,
    code: listOf(code),
    more: command && deliverMarkup(command, message.packet),
  };
}

// ---- Nodes and log entries ----------------------------------------------------------------------

const kRoles = {
  leader:
    "The leader takes the writes of clients, and sends them to the others as entries of its log.",
  follower:
    "A follower copies the log of the leader. If it hears from no leader for too long, it " +
    "starts an election.",
  candidate: "A candidate asks the others for their votes.",
  "pre-candidate": "It asks who would vote for it, before it starts an election.",
};
const kRoleEvents = new Set([
  "follower",
  "pre_candidate",
  "candidate",
  "leader",
  "crash",
  "stop",
  "start",
  "paused",
  "unreachable",
]);

function timesOf(node, time) {
  const until = node.timer ? Math.round(node.timer.since + node.timer.timeout - time) : 0;
  const lease = Math.round(node.lease - time);
  // A live node does not report every time that its lease is renewed.
  const isRenewed = lease > -1000 && node.lease > 1e11;
  if (node.role === "leader")
    return ["lease", lease > 0 ? `for ${lease} ms` : isRenewed ? "renewed by heartbeats" : "none"];
  return ["election in", isUp(node) && until > 0 && `${until} ms, if it hears from no leader`];
}

function describeNode({ model }, id, { state, position, time }) {
  const node = state.nodes[id];
  if (!node) return null;
  const since = lastEvent(
    model,
    position,
    event => event.node === Number(id) && kRoleEvents.has(event.kind),
  );
  const { why = "", paper, code = [] } = since < 0 ? {} : explain(model.at(since));
  const begin =
    since < 0 ? "" : ` ${escaped(why)} ${goTo(since, `Since ${moment(model.at(since).at)}`)}`;
  return {
    title: `Node ${id}: ${roleText(state, id, node)}`,
    at: time,
    text: (isUp(node) ? kRoles[node.role] : "") + begin,
    rows: [
      ["term", node.term],
      ["voted for", node.vote ? `node ${node.vote}` : "nobody in this term"],
      timesOf(node, time),
      ["log ends at", number(node.last)],
      ["on disk", `up to ${number(node.durable)}`],
      ["committed", `up to ${number(node.committed)}`],
      ["applied", `up to ${number(node.applied)}`],
      ["voters", node.members && nodes(node.members.voters)],
      ["learners", node.members?.learners?.length > 0 && nodes(node.members.learners)],
    ],
    paper,
    code,
    causes: since < 0 ? [] : causesOf(model, since),
  };
}

const kStages = {
  "in memory": "It is only in memory.",
  "on disk":
    "It is not committed as far as this node knows, so a new leader might still replace it.",
  committed: "It is committed: it can never change.",
  applied: "It is committed and applied: it can never change.",
};
const kEntryTypes = {
  "no-op": "An empty entry (no-op) with which a new leader begins.",
  members: "It changes the members of the cluster.",
};

function describeEntry({ model }, id, index, { state, position, time }) {
  const node = state.nodes[id];
  if (!node || index > node.last) return null;
  const term = termAt(node, index);
  const covers = kind => event =>
    event.node === Number(id) && event.kind === kind && event.last >= index;
  const appended = lastEvent(
    model,
    position,
    event => covers("appended")(event) && event.first <= index,
  );
  const when = kind => {
    let at = Math.max(appended, model.first);
    while (at <= position && !covers(kind)(model.at(at))) at++;
    return at <= position && goToTime(model, at);
  };
  const origin = model.at(model.origins.get(`${index}/${term}`) ?? -1);
  const request =
    origin?.client && [...model.requests.values()].find(({ request }) => request === origin.client);
  return {
    title: `Entry ${number(index)} on node ${id}`,
    at: time,
    text: `${kEntryTypes[origin?.type] ?? ""} ${kStages[stageOf(node, index)]}`,
    rows: [
      ["term", term || "unknown: only a snapshot, or the disk, has it"],
      ["request", request && goTo(request.asked, escaped(request.text))],
      ["appended", appended >= 0 && goToTime(model, appended)],
      ["on disk", index <= node.durable ? when("durable") : "not yet"],
      ["committed", index <= node.committed ? when("committed") : "not yet"],
      ["applied", index <= node.applied ? when("applied") : "not yet"],
    ],
    paper: "5.3",
    code: ["append_from_leader", "advance_commit"],
  };
}

// ---- Requests and properties --------------------------------------------------------------------

function describeRequest({ model }, key) {
  const request = model.requests.get(key);
  if (!request) return null;
  const isAnswered = request.answered < Infinity;
  const took = isAnswered && short(request.took ?? request.doneAt - request.at);
  return {
    title: request.isRedirected
      ? `Node ${request.node} sent the client to the leader`
      : `Client ${request.client}: ${request.text ?? "a request"}`,
    at: request.at,
    text: kAnswers[outcomeOf(request)],
    rows: [
      ["sent", `${goToTime(model, request.asked)}, to node ${request.node}`],
      ["answer", isAnswered && `${goToTime(model, request.answered)}, after ${took} ms`],
      ["it says", isAnswered && escaped(request.answer ?? "")],
    ],
    paper: "8",
    code: ["propose", "read"],
  };
}

function describeProperty({ model, live }, name, { position }) {
  const { text = "", why = "", paper, code } = kProperties.find(item => item.name === name) ?? {};
  const broken = model.checks.broken[name] ?? model.checks.others.find(item => item.name === name);
  const verdict = broken?.position > position ? "It will break later." : "It is broken.";
  const result = broken
    ? `${bad(verdict)} ${escaped(broken.text)}`
    : `<strong class="good">It holds</strong> after every step ${live ? "so far" : "of this run"}.`;
  return {
    title: name,
    text: `${escaped(text)}</p><p>${result}`,
    rows: [["broken", broken && goToTime(model, broken.position)]],
    paper,
    code: listOf(code),
    more: why && `<h3>Why it has to hold</h3><p>${escaped(why)}</p>`,
    causes: broken ? causesOf(model, broken.position, broken.nodes) : [],
  };
}

// ---- The panel ----------------------------------------------------------------------------------

function describe(run, key, view) {
  const rest = key.slice(2);
  const [id, index] = rest.split(":");
  const kinds = {
    e: () => describeEvent(run, Number(rest)),
    m: () => describeMessage(run, Number(rest)),
    n: () => describeNode(run, id, view),
    l: () => describeEntry(run, id, Number(index), view),
    q: () => describeRequest(run, rest),
    p: () => describeProperty(run, rest, view),
  };
  return kinds[key[0]]();
}

const paperMarkup = paper =>
  tag(
    "p",
    { class: "paper" },
    tag(
      "a",
      { href: linkTo(paper), target: "_blank", rel: "noreferrer" },
      escaped(sectionName(paper)),
    ),
  );

function rowsMarkup(rows) {
  const known = rows.filter(([, value]) => value || value === 0);
  return tag(
    "dl",
    {},
    known.map(([name, value]) => tag("dt", {}, name) + tag("dd", {}, value)),
  );
}

function eventsMarkup(model, positions) {
  const items = positions.map(at => {
    const event = model.at(at);
    const text = `${tag("span", {}, moment(event.at))} ${escaped(explain(event).title)}`;
    return tag("li", { class: event.commitsOld && "mistake" }, goTo(at, text));
  });
  return tag("ol", { class: "events" }, items);
}

const kWaiting = {
  true: "<h2>Waiting for events</h2><p>The nodes send them as they happen.</p>",
  false: "<h2>Nothing has happened yet</h2><p>Press Play, or step forward.</p>",
};

function detailsMarkup(run, key, view) {
  const about = describe(run, key, view);
  if (!about) return kWaiting[run.live];
  const { title, at, text, rows = [], paper, code = [], more, causes = [] } = about;
  const close = tag("button", { class: "close", "data-close": "", "aria-label": "Close" }, "✕");
  return [
    tag(
      "p",
      { class: "when" },
      at === undefined ? "Figure 3 of the Raft paper" : moment(at),
      key === view.picked ? close : "",
    ),
    tag("h2", {}, escaped(title)),
    tag("p", {}, text),
    rows?.length ? rowsMarkup(rows) : "",
    paper ? paperMarkup(paper) : "",
    more || "",
    causes.length > 0 ? "<h3>What led to it</h3>" + eventsMarkup(run.model, causes) : "",
    code.map(codeMarkup).join(""),
  ].join("");
}
