// lanes.js - what happened when: a lane for the clients and one for each node. Messages are lines from
// the lane of their sender to the lane of their receiver. Below the player, the whole run in one strip.
"use strict";

const kLane = { left: 62, top: 30, clients: 34, height: 46, now: 0.62, nowLive: 1 };
const kMostShown = 300; // messages, and signs

const kSigns = {
  leader: "★",
  candidate: "?",
  crash: "✕",
  stop: "✕",
  start: "↑",
  reachable: "↑",
  resumed: "↑",
  paused: "‖",
  vote_given: "✓",
  vote_refused: "–",
  truncated: "✂",
  snapshot: "▣",
  members: "±",
  violation: "!",
};

// ---- Bands: who had which role when -------------------------------------------------------------

const kRoleKinds = new Set([
  "follower",
  "pre_candidate",
  "candidate",
  "leader",
  "start",
  "crash",
  "stop",
  "state",
  "reachable",
  "unreachable",
  "paused",
  "resumed",
]);

function bandsOf({ model, live }, id, from, to) {
  const band = node => node && { role: isUp(node) ? node.role : "offline", term: node.term };
  const first = Math.max(model.positionAt(from), model.first - 1);
  const bands = [];
  let current = band(model.stateAt(first).nodes[id]);
  let start = from;
  for (let at = first + 1; at < model.end && model.at(at).at <= to; at++) {
    const event = model.at(at);
    if (event.node !== Number(id)) continue;
    if (event.term === current?.term && !kRoleKinds.has(event.kind)) continue;
    const next = band(model.stateAt(at).nodes[id]);
    if (!next || (next.role === current?.role && next.term === current.term)) continue;
    if (current) bands.push({ ...current, start, end: event.at });
    [current, start] = [next, event.at];
  }
  const end = live ? to : Math.min(to, model.endTime);
  if (current) bands.push({ ...current, start, end: Math.max(start, end) });
  return bands;
}

function drawBand({ role, term, start, end }, y, scale) {
  const x = scale.x(start);
  const width = Math.max(short(scale.x(end) - x), 0.5);
  if (role === "offline") return path(`M${x} ${y}h${width}`, { class: "band offline" });
  const half = role === "leader" ? 7 : 3;
  const shape = { x, y: y - half, width, height: 2 * half, rx: 2 };
  return tag("rect", { class: ["band term", role], style: hue(term), ...shape });
}

function drawLeaderName({ role, term, start, end }, y, scale) {
  const x = Math.max(scale.x(start), kLane.left);
  if (role !== "leader" || scale.x(end) - x < 90) return "";
  return label(x + 6, y + 4, `leader, term ${term}`, { class: "inband", style: hue(term) });
}

// ---- Signs, messages and requests ---------------------------------------------------------------

// Attributes of everything in a lane that happened at `position`.
const laneItem = (name, key, position, view, text) => ({
  class: [...name, position > view.position && "later", view.picked === key && "picked"],
  ...pick(key, text),
});

function drawSigns({ model }, rows, scale, view) {
  const signs = [];
  for (let at = model.positionAt(scale.from) + 1; at < model.end; at++) {
    const event = model.at(at);
    if (event.at > scale.to || signs.length === kMostShown) break;
    if (!kSigns[event.kind] || event.pre || rows[event.node] === undefined) continue;
    const { title } = explain(event);
    const place = `translate(${scale.x(event.at)} ${rows[event.node] - 14})`;
    signs.push(
      tag(
        "g",
        { ...laneItem(["sign", event.kind], "e:" + at, at, view, title), transform: place },
        tag("circle", { r: 8 }),
        label(0, 4, kSigns[event.kind]),
        tag("title", {}, escaped(title)),
      ),
    );
  }
  return signs;
}

function messagesBetween({ model }, from, to, all) {
  const { list } = model.messages;
  const found = [];
  for (let i = model.messages.sentUpTo(model.positionAt(to)) - 1; i >= 0; i--) {
    const message = list[i];
    if (message.startAt < from - kLongestTravelMs || found.length === kMostShown) break;
    if (message.endAt === Infinity || message.endAt < from) continue;
    if (all || !isQuiet(message)) found.push(message);
  }
  return found;
}

function drawTravel(message, rows, scale, view) {
  const [from, to] = [rows[message.from], rows[message.to]];
  if (from === undefined || to === undefined) return "";
  const start = scale.x(message.startAt);
  const end = message.lost ? Math.max(scale.x(message.endAt), start + 6) : scale.x(message.endAt);
  // A lost one ends before the next lane, the later the further it had to go.
  const lanes = (to - from) / kLane.height;
  const y = short(
    message.lost ? from + (Math.sign(lanes) * 0.3 + lanes * 0.12) * kLane.height : to,
  );
  const line = `M${start} ${from}L${end} ${y}`;
  const name = ["travel", ...messageClass(message), message.lost && "lost"];
  return tag(
    "g",
    laneItem(name, "m:" + message.start, message.start, view, messageName(message)),
    path(line, { class: "target" }),
    path(line),
    message.lost
      ? path(`M${end - 4} ${y - 4}l8 8m0-8l-8 8`)
      : tag("circle", { cx: end, cy: y, r: 2.5 }),
    tag("title", {}, messageName(message)),
  );
}

const kOutcomes = { open: "no answer yet", failed: "error", done: "answered" };

function outcomeOf(request) {
  if (request.answered === Infinity) return "open";
  if (request.isRedirected) return "redirected";
  return request.ok === false ? "failed" : "done";
}

// Requests that overlap are put on up to three lines.
function drawRequests({ model }, scale, view) {
  const lineEnds = [-Infinity, -Infinity, -Infinity];
  return [...model.requests.values()].map(request => {
    const end = Math.min(request.doneAt ?? scale.to, scale.to);
    if (end < scale.from || request.at > scale.to) return "";
    const x = scale.x(Math.max(request.at, scale.from));
    const width = Math.max(short(scale.x(end) - x), 4);
    const line = lineEnds.findIndex(used => used <= x);
    if (line < 0) return "";
    lineEnds[line] = x + width + 2;
    const outcome = outcomeOf(request);
    const result = kOutcomes[outcome] ?? `node ${request.node} sent the client to the leader`;
    const text = `Client ${request.client}: ${request.text ?? "request"}, ${result}`;
    return tag(
      "g",
      laneItem(["request", outcome], "q:" + request.key, request.asked, view, text),
      tag("rect", { x, y: kLane.top + line * 10 - 8, width, height: 8, rx: 2 }),
      tag("title", {}, escaped(text)),
    );
  });
}

// ---- Time ---------------------------------------------------------------------------------------

// While the network is split, the lanes are tinted.
function drawSplits({ model }, scale, height) {
  const splits = [];
  let { sides } = model.stateAt(model.positionAt(scale.from));
  let start = scale.from;
  for (const event of model.marks.fault.map(position => model.at(position))) {
    if (event.kind !== "partition" || event.at < scale.from || event.at > scale.to) continue;
    if (sides) splits.push([start, event.at, sides]);
    [sides, start] = [event.sides?.length > 1 ? event.sides : null, event.at];
  }
  if (sides) splits.push([start, scale.to, sides]);
  return splits.map(([from, to, groups]) => {
    const x = Math.max(scale.x(from), kLane.left);
    const width = Math.max(short(scale.x(to) - x), 1);
    const name = "split: " + groups.map(side => side.join(", ")).join(" | ");
    return (
      tag("rect", { class: "split", x, y: 14, width, height: height - 14 }) +
      (width > 110 ? label(x + 4, height - 4, name, { class: "splitname" }) : "")
    );
  });
}

// Round times, at least 90 pixels apart.
function drawTicks(scale, width) {
  const wanted = ((scale.to - scale.from) * 90) / (width - kLane.left);
  const power = 10 ** Math.floor(Math.log10(wanted));
  const step = [1, 2, 5, 10].map(n => n * power).find(n => n >= wanted);
  const ticks = [];
  for (let at = Math.ceil(scale.from / step) * step; at <= scale.to; at += step) {
    const x = scale.x(at);
    if (at < 0 || x > width - 50) continue;
    ticks.push(
      label(x + 3, 10, moment(at, step), { class: "tick" }),
      path(`M${x} 2v10`, { class: "tick" }),
    );
  }
  return ticks;
}

// A replay shows some of the future, too; a live cluster has none.
function scaleOf(run, time, width) {
  const inner = width - kLane.left - 4;
  const from = time - run.span * (run.live ? kLane.nowLive : kLane.now);
  const x = at => short(kLane.left + ((at - from) / run.span) * inner);
  return { from, to: from + run.span, x };
}

function drawLanes(run, view, width) {
  const scale = scaleOf(run, view.time, width);
  const ids = Object.keys(view.state.nodes);
  const hasClients = run.model.requests.size > 0;
  const top = kLane.top + (hasClients ? kLane.clients : 0) + 20;
  const rows = Object.fromEntries(ids.map((id, i) => [id, top + i * kLane.height]));
  const height = top + ids.length * kLane.height - 6;
  const bands = ids.flatMap(id =>
    bandsOf(run, id, scale.from, scale.to).map(band => [band, rows[id]]),
  );
  const travels = messagesBetween(run, scale.from, scale.to, view.all);
  const isDense = run.span > 500 * run.pace; // lines only, in a light colour
  const clip = "lanes" + run.id;
  return tag(
    "svg",
    { width, height, role: "group", "aria-label": "What happened when" },
    tag(
      "clipPath",
      { id: clip },
      tag("rect", { x: kLane.left, width: width - kLane.left, height }),
    ),
    ids.map(id => label(0, rows[id] + 4, `node ${id}`, { class: "who" })),
    hasClients ? label(0, kLane.top + 8, "clients", { class: "who" }) : "",
    tag(
      "g",
      { "clip-path": `url(#${clip})` },
      drawSplits(run, scale, height),
      drawTicks(scale, width),
      drawRequests(run, scale, view),
      bands.map(([band, y]) => drawBand(band, y, scale)),
      tag(
        "g",
        { class: isDense && "dense" },
        travels.map(message => drawTravel(message, rows, scale, view)),
      ),
      bands.map(([band, y]) => drawLeaderName(band, y, scale)),
      drawSigns(run, rows, scale, view),
      path(`M${scale.x(view.time)} 0V${height}`, { class: "now" }),
    ),
  );
}

// ---- The whole run ------------------------------------------------------------------------------

// Who led from when: [time, term]. A live page may have missed the first election.
function reignsOf(model) {
  const reigns = model.marks.election.map(at => [model.at(at).at, model.at(at).term]);
  const early = model.events.slice(0, Math.min(200, (model.marks.election[0] ?? model.end) - model.first));
  const leader = early.find(({ kind, role }) => kind === "state" && role === "leader");
  return leader ? [[model.startTime, leader.term], ...reigns] : reigns;
}

const kOverviewMarks = { fault: "0v4", lost: "20v4", violation: "0v24" };

function drawOverview({ model }) {
  const x = at => short(((at - model.startTime) / (model.endTime - model.startTime || 1)) * 1000);
  const reigns = reignsOf(model).map(([from, term], i, all) => {
    const width = short(x(all[i + 1]?.[0] ?? model.endTime) - x(from));
    return tag("rect", { class: "term", style: hue(term), x: x(from), y: 6, width, height: 12 });
  });
  const marks = Object.entries(kOverviewMarks).flatMap(([kind, line]) => {
    const places = model.marks[kind].map(at => Math.round(x(model.at(at).at) / 2) * 2);
    return [...new Set(places)].map(place => path(`M${place} ${line}`, { class: kind }));
  });
  return tag(
    "svg",
    { viewBox: "0 0 1000 24", preserveAspectRatio: "none", "aria-hidden": "true" },
    reigns,
    marks,
  );
}
