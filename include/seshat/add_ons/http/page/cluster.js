// cluster.js - the picture of the cluster: nodes, what connects them, and messages on their way.
"use strict";

const kRing = { width: 400, across: 140, top: 72, node: 34 };
const kHalfLetter = 3.2; // half the width of a letter

// Nodes stand on an ellipse, the first at the top.
function places(ids) {
  const result = {};
  const down = ids.length > 3 ? 130 : 108;
  ids.forEach((id, i) => {
    const angle = (2 * Math.PI * i) / ids.length - Math.PI / 2;
    result[id] = {
      x: short(kRing.width / 2 + kRing.across * Math.cos(angle)),
      y: short(kRing.top + down * (1 + Math.sin(angle))),
    };
  });
  return result;
}

// ---- Nodes --------------------------------------------------------------------------------------

const isUp = node => node.up && !node.unreachable && !node.paused;

// The leader of the latest term; undefined: nobody leads.
function leaderIn({ nodes }) {
  const leaders = Object.keys(nodes).filter(id => nodes[id].role === "leader" && isUp(nodes[id]));
  return leaders.sort((a, b) => nodes[b].term - nodes[a].term)[0];
}

// What the node believes about itself and the leader.
function roleText(state, id, node) {
  if (node.unreachable) return "can't be reached";
  if (!node.up) return "offline";
  if (node.paused) return "paused";
  if (node.role === "leader") return leaderIn(state) === id ? "leader" : "leader of an old term";
  if (node.role === "follower") {
    const isLearner = node.members?.learners?.includes(Number(id));
    return (
      (isLearner ? "learner, " : "") + (node.leader ? `follows ${node.leader}` : "knows no leader")
    );
  }
  const voters = node.members?.voters?.length || Object.keys(state.nodes).length;
  return `${node.role}: ${node.votes.length} vote${node.votes.length === 1 ? "" : "s"}, needs ${Math.floor(voters / 2) + 1}`;
}

// A part (0 to 1) of a circle, clockwise from the top.
function arc(x, y, r, part) {
  if (part > 0.999) return tag("circle", { class: "timer", cx: x, cy: y, r });
  const angle = 2 * Math.PI * part;
  const end = `${short(x + r * Math.sin(angle))} ${short(y - r * Math.cos(angle))}`;
  return path(`M${x} ${y - r}A${r} ${r} 0 ${part > 0.5 ? 1 : 0} 1 ${end}`, { class: "timer" });
}

const compact = new Intl.NumberFormat("en-US", { notation: "compact" });

function drawNode(state, id, { x, y }, { time, picked }) {
  const node = state.nodes[id];
  const role = roleText(state, id, node);
  const kind = isUp(node) ? node.role : "offline";
  const waits = node.timer && isUp(node) && kind !== "leader";
  const left = waits ? 1 - (time - node.timer.since) / node.timer.timeout : 0;
  const circle = (name, r) => tag("circle", { class: name, cx: x, cy: y, r });
  const r = kRing.node;
  const half = role.length * kHalfLetter;
  const middle = Math.min(Math.max(x, half), kRing.width - half); // a long role must not be cut off
  return tag(
    "g",
    {
      class: ["node", kind, picked === "n:" + id && "picked"],
      style: hue(node.term),
      ...pick("n:" + id, `Node ${id}, ${role}, term ${node.term}`),
    },
    circle("halo", r + 14),
    circle("track", r + 6),
    left > 0 ? arc(x, y, r + 6, left) : "",
    circle("body term", r),
    label(x, y - 5, id, { class: "name" }),
    label(x, y + 9, `term ${node.term}`),
    label(x, y + 21, `log ${node.last < 1e5 ? node.last : compact.format(node.last)}`),
    label(middle, y === kRing.top ? y - r - 18 : y + r + 24, role, { class: "role" }),
    kind === "leader" ? label(x + r + 2, y - r + 2, "★", { class: "star" }) : "",
  );
}

// ---- What connects them -------------------------------------------------------------------------

function canReach({ sides }, one, other) {
  return !sides || sides.some(side => side.includes(Number(one)) && side.includes(Number(other)));
}

function drawLinks(state, at) {
  const ids = Object.keys(at);
  const links = ids.flatMap((one, i) => ids.slice(i + 1).map(other => [one, other]));
  return links.map(([one, other]) =>
    path(`M${at[one].x} ${at[one].y}L${at[other].x} ${at[other].y}`, {
      class: ["link", !canReach(state, one, other) && "cut"],
    }),
  );
}

const kMessageClasses = [
  [/Vote|TimeoutNow/, "vote"],
  [/Heartbeat/, "beat"],
  [/Snapshot/, "snapshot"],
  [/./, "append"],
];

const messageClass = ({ message }) => [
  kMessageClasses.find(([name]) => name.test(message))[1],
  message.endsWith("Reply") && "answer",
];

const messageName = ({ message, from, to, lost }) =>
  `${message} from node ${from} to node ${to}${lost ? ", lost" : ""}`;

// A live page slows messages down, so a reply has to wait until its request is seen to arrive.
const departureOf = ({ message, startAt }, travel) =>
  startAt + (message.endsWith("Reply") ? travel : 0);

// How far a message has come, from 0 to 1. A lost one ends halfway.
function progressOf(message, time, travel) {
  const known = message.endAt < Infinity ? message.endAt - message.startAt : 20;
  const whole = Math.max(known, travel);
  const passed = time - departureOf(message, travel);
  const part = whole > 0 ? Math.min(Math.max(passed / whole, 0), 1) : 0.5;
  return message.lost ? 0.15 + part * 0.4 : part;
}

// A message goes from the edge of its sender to the edge of its receiver, a little to the right of
// the line, so that two that meet don't cover each other.
function drawMessage(message, at, { position, time, picked }, travel) {
  const [from, to] = [at[message.from], at[message.to]];
  if (!from || !to || (travel > 0 && time < departureOf(message, travel))) return "";
  const [dx, dy] = [to.x - from.x, to.y - from.y];
  const length = Math.hypot(dx, dy);
  const edge = (kRing.node + 12) / length;
  const along = edge + progressOf(message, time, travel) * (1 - 2 * edge);
  const x = short(from.x + dx * along - (dy / length) * 6);
  const y = short(from.y + dy * along + (dx / length) * 6);
  const isLost = message.lost && message.end <= position;
  const turn = Math.round((Math.atan2(dy, dx) * 180) / Math.PI);
  // A live message whose receiver is silent: lost, or its arrival was not reported.
  const isSilent = travel > 0 && message.end === Infinity;
  const key = "m:" + message.start;
  return tag(
    "g",
    {
      class: [
        "message",
        ...(isLost ? ["lost"] : messageClass(message)),
        isSilent && "silent",
        picked === key && "picked",
      ],
      transform: `translate(${x} ${y})`,
      ...pick(key, messageName(message)),
    },
    tag("circle", { class: "target", r: 14 }),
    isLost ? path("M-6-6L6 6M6-6L-6 6") : messageShape(message, turn),
    tag("title", {}, messageName(message)),
  );
}

const messageShape = ({ message }, turn) =>
  message.startsWith("Heartbeat")
    ? tag("circle", { r: 3.5 })
    : path("M-6-5H3L8 0L3 5H-6Z", { transform: `rotate(${turn})` });

// In a live cluster, one message in 300 ms stands for all of its kind that go the same way. That
// is the first one, also after it has arrived: otherwise the next one would take its place.
function thinned({ messages }, flying) {
  const slotOf = ({ from, to, message, startAt }) =>
    `${from}>${to} ${message} ${Math.floor(startAt / 300)}`;
  const seen = new Set();
  const first = flying.length > 0 ? messages.sentUpTo(flying[0].start) - 1 : 0;
  for (let i = first - 1; messages.list[i]?.startAt > flying[0]?.startAt - 300; i--)
    seen.add(slotOf(messages.list[i]));
  return flying.filter(one => one.lost || (!seen.has(slotOf(one)) && seen.add(slotOf(one))));
}

function drawCluster(run, view) {
  const { state, time, position, all } = view;
  const ids = Object.keys(state.nodes);
  const at = places(ids);
  const flying = run.model.messages.flying(position, time, run.linger, run.travel);
  const isShown = message =>
    all || !isQuiet(message) || [message.start, message.end].includes(position);
  const shown = run.travel
    ? thinned(run.model, flying).filter(({ message }) => all || message !== "HeartbeatReply")
    : flying.filter(isShown);
  const height = Math.max(kRing.top, ...ids.map(id => at[id].y)) + kRing.node + 34;
  return tag(
    "svg",
    { viewBox: `0 0 ${kRing.width} ${height}`, role: "group", "aria-label": "The cluster" },
    drawLinks(state, at),
    ids.map(id => drawNode(state, id, at[id], view)),
    shown.slice(-60).map(message => drawMessage(message, at, view, run.travel)),
  );
}
