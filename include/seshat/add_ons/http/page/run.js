// run.js - one recorded run, or one live cluster: its model, and all pictures of it.
"use strict";

// ---- Legends ------------------------------------------------------------------------------------

const kExampleTerm = hue(1);
const mark = (...shapes) =>
  tag("svg", { class: "mark", viewBox: "0 0 20 20", "aria-hidden": "true" }, ...shapes);
const legend = items => items.map(([shape, text]) => tag("span", {}, shape, text)).join(" ");

function exampleMessage(name) {
  const shape = name === "lost" ? path("M5 5L15 15M15 5L5 15") : path("M4 5H13L18 10L13 15H4Z");
  return mark(tag("g", { class: "message " + name }, shape));
}

function exampleEntry(name) {
  const square = tag("rect", {
    class: "term",
    style: kExampleTerm,
    x: 2,
    y: 3,
    width: 16,
    height: 14,
    rx: 3,
  });
  return mark(tag("g", { class: "entry " + name }, square));
}

const exampleNode = mark(
  tag("circle", { class: "term", style: kExampleTerm, cx: 10, cy: 10, r: 6 }),
  path("M10 1A9 9 0 1 1 1 10", { class: "timer" }),
);
const exampleRail = name => mark(path("M2 10h16", { class: "rail " + name }));

const kClusterLegend = legend([
  [
    exampleNode,
    "node, in the colour of its term. Its ring is the time left until it starts an election",
  ],
  [exampleMessage("append"), "writes (log entries)"],
  [exampleMessage("append answer"), "“I have it on disk”"],
  [exampleMessage("vote"), "votes"],
  [mark(tag("g", { class: "message beat" }, tag("circle", { cx: 10, cy: 10, r: 4 }))), "heartbeat"],
  [exampleMessage("lost"), "lost"],
]);
const kLogsLegend = legend([
  [exampleEntry("memory"), "in memory"],
  [exampleEntry(""), "on disk"],
  [exampleRail("committed"), "committed"],
  [exampleRail("applied"), "applied"],
  ["", "The number in an entry is its term."],
  ["", "match, next: what the leader knows about a follower."],
]);
const exampleRequest = name =>
  mark(tag("g", { class: "request " + name }, tag("rect", { x: 1, y: 6, width: 18, height: 8 })));
const kLanesLegend = legend([
  [exampleRequest("done"), "request, answered"],
  [exampleRequest("redirected"), "client sent to the leader (MOVED)"],
  [exampleRequest("failed"), "error"],
  [exampleRequest("open"), "no answer"],
  ["★ ", "leader"],
  ["? ", "candidate"],
  ["✓ ", "vote"],
  ["✕ ", "crash or lost message"],
  ["↑ ", "start"],
  ["‖ ", "pause"],
  ["✂ ", "entries removed"],
]);

const kZoom =
  '<span class="zoom"><button data-zoom="2" aria-label="Show more time">−</button>' +
  '<button data-zoom="0.5" aria-label="Show less time">+</button></span>';

// [name, title, legend]
const kFigures = [
  ["cluster", "The cluster", kClusterLegend],
  ["logs", "The logs", kLogsLegend],
  ["properties", "The five properties of Raft", ""],
  ["lanes", "What happened when" + kZoom, kLanesLegend],
  ["nodes", "What each node believes", ""],
  ["steps", "How it works", ""],
  ["news", "Faults and elections", ""],
  ["shards", "Which node leads (★) which shard, and which has a replica (•)", ""],
];

// ---- The run ------------------------------------------------------------------------------------

class Run {
  // recorded: the events of a replay; none for a live cluster.
  constructor(id, about, recorded) {
    Object.assign(this, { id, about, recorded, live: recorded.length === 0, isStory: false });
    this.processes = null; // what `make cluster` says about its nodes; null: there are no buttons
    this.pressed = ""; // what went wrong with the last button
    this.groups = groupsOf(recorded);
    this.shardView = new ShardView();
    const broken = recorded.find(event => event.kind === "violation");
    this.useGroup(broken?.group ?? this.groups[this.groups.length - 1] ?? 1);
  }

  get hasShards() {
    return this.shardView.shards.size > 0;
  }

  // The groups of a cluster have logs of their own, and are shown one at a time.
  useGroup(group) {
    this.group = group;
    this.model = new Model({ keep: this.live ? kKeepEvents : Infinity });
    for (const event of this.recorded) {
      if (event.group === undefined || event.group === group) this.model.push(event);
    }
    // Nodes of a replay that have not started yet are shown, too.
    const absent = Object.keys(this.model.latest.nodes).map(id => [
      id,
      { ...kUnknownNode, up: false },
    ]);
    this.absent = Object.fromEntries(absent);
    this.fit(this.live);
  }

  // All in ms: a typical travel time, how long a lost message stays visible, and how long a message is
  // seen at least. In a live cluster, messages are too quick to see.
  fit(following = false) {
    this.pace = this.model.messages.typicalTravel();
    this.linger = following ? 1500 : this.pace * 1.5;
    this.travel = following ? 600 : 0;
    this.span ??= this.live ? 10000 : Math.max(this.pace * 30, 20); // what the diagram shows
  }

  mount(parent) {
    this.element = document.createElement("section");
    this.element.className = this.live ? "run live" : "run";
    this.element.dataset.run = this.id;
    const figures = kFigures.map(([name, title, caption]) =>
      tag(
        "figure",
        { class: name },
        tag("h3", {}, title),
        tag("div", { class: "picture", "data-picks": "" }),
        name === "cluster" ? tag("div", { class: "buttons" }) : "",
        caption && tag("figcaption", {}, caption),
      ),
    );
    this.element.innerHTML =
      tag("h2", {}, escaped(this.about.title ?? "")) +
      tag("p", { class: "headline" }) +
      figures.join("");
    parent.append(this.element);
    this.headline = this.element.querySelector(".headline");
    this.buttons = this.element.querySelector(".buttons");
    this.pictures = Object.fromEntries(
      kFigures.map(([name]) => [name, this.element.querySelector(`.${name} .picture`)]),
    );
    new ResizeObserver(() => {
      this.measure();
      this.redraw();
    }).observe(this.pictures.lanes);
    this.measure();
  }

  // Asking for a width while drawing would make the browser compute the whole layout each time.
  measure() {
    this.widths = { logs: this.pictures.logs.clientWidth, lanes: this.pictures.lanes.clientWidth };
  }

  // What the pictures show at a moment.
  view(position, time, picked, all) {
    const state = this.model.stateAt(position);
    const nodes = { ...this.absent, ...state.nodes };
    return { position, time, picked, all, state: { ...state, nodes } };
  }

  // calmly: only the picture of the cluster, which moves all the time.
  draw(view, calmly) {
    const { cluster, logs, properties, nodes, lanes, steps, news, shards } = this.pictures;
    show(cluster, drawCluster(this, view));
    const isShard = this.hasShards && this.group >= kFirstShard;
    show(this.headline, (isShard ? `Shard ${this.group}: ` : "") + drawHeadline(view));
    if (calmly) return;
    show(this.buttons, drawButtons(this, { state: this.model.latest }));
    if (this.hasShards) show(shards, drawShards(this, { state: this.model.latest }));
    if (this.isStory) {
      show(steps, drawSteps(this, view));
      show(news, drawNews(this, view));
    }
    if (this.isStory || this.widths.lanes <= kLane.left) return; // the others are hidden
    const still = `${this.model.end} ${view.position} ${view.picked} ${this.widths.logs}`;
    if (still !== this.drawn && !this.element.contains(heldElement)) {
      show(logs, drawLogs(this, view, this.widths.logs));
      show(properties, drawProperties(this, view));
      show(nodes, drawBeliefs(this, view));
      this.drawn = still;
    }
    show(lanes, drawLanes(this, view, this.widths.lanes));
  }
}

// ---- Properties and beliefs ---------------------------------------------------------------------

// Each property with its result so far; one that breaks later says when.
function drawProperties({ model }, view) {
  const { broken, others } = model.checks;
  const names = new Set([...kProperties, ...others].map(({ name }) => name));
  const items = [...names].map(name => {
    const fault = broken[name] ?? others.find(other => other.name === name);
    const isBroken = fault && fault.position <= view.position;
    const step = fault && `${isBroken ? "broken" : "breaks"} at step ${number(fault.position)}`;
    const attributes = {
      class: [isBroken ? "broken" : "holds", view.picked === "p:" + name && "picked"],
      ...pick("p:" + name, `${name}: ${step ?? "holds"}`),
    };
    const sign = tag("span", {}, isBroken ? "✕" : "✓");
    return tag(
      "button",
      attributes,
      sign,
      " ",
      escaped(name),
      step ? " " + tag("small", {}, step) : "",
    );
  });
  return items.join("");
}

const kLoadMs = 120000;

const kBeliefs = [
  ["role", node => (isUp(node) ? node.role : roleText(null, null, node))],
  ["term", node => node.term],
  ["leader", node => (node.leader ? "node " + node.leader : "unknown")],
  ["log ends at", node => number(node.last)],
  ["committed", node => number(node.committed)],
  ["applied", node => number(node.applied)],
];
// In a joint configuration, decisions need a majority of the old voters and one of the new voters.
const votersOf = ({ members }) =>
  members
    ? [members.outgoing, members.voters]
        .filter(list => list?.length)
        .map(nodes)
        .join(" → ")
    : "";
const latency = ms => (ms > 0 ? `${ms < 10 ? short(ms) : number(ms)} ms` : "–");
const kFiguresOfNode = [
  ["writes/s", figures => number(figures.writes)],
  ["reads/s", figures => number(figures.reads)],
  ["p50", figures => latency(figures.p50)],
  ["p99", figures => latency(figures.p99)],
  ["clients", figures => number(figures.clients)],
  ["behind", figures => number(figures.lag)],
];

// Reads and writes a second as a line.
function drawLoad(load, time) {
  const shown = load.filter(([at]) => at > time - kLoadMs && at <= time);
  const most = Math.max(1, ...shown.map(([, requests]) => requests));
  const points = shown.map(([at, requests]) => {
    const x = 100 - ((time - at) / kLoadMs) * 100;
    return `${short(x)} ${short(17 - (requests / most) * 15)}`;
  });
  const line = points.length > 1 ? path("M" + points.join("L")) : "";
  return tag("svg", { class: "load", viewBox: "0 0 100 18", "aria-hidden": "true" }, line);
}

// The same as the picture of the cluster, as a table: also for those who don't see the picture.
function drawBeliefs(run, { state, time }) {
  const hasSql = Object.values(state.nodes).some(node => node.figures?.sql);
  const columns = [
    ...kBeliefs,
    ...(hasSql ? [["SQL", node => (isUp(node) && node.figures?.sql) || "–"]] : []),
    ...(run.live ? [] : [["voters", votersOf]]),
    ...(run.live ? kFiguresOfNode : []).map(([name, text]) => [
      name,
      node => (node.figures && isUp(node) ? text(node.figures) : "–"),
    ]),
  ];
  const names = [
    "node",
    ...columns.map(([name]) => name),
    ...(run.live ? ["requests, last two minutes"] : []),
  ];
  const head = names.map(name => tag("th", { scope: "col" }, name));
  const rows = Object.entries(state.nodes).map(([id, node]) =>
    tag(
      "tr",
      { class: isUp(node) ? node.role : "offline" },
      tag("th", { scope: "row" }, tag("i", { class: "swatch", style: hue(node.term) }), id),
      columns.map(([, text]) => tag("td", {}, escaped(text(node)))),
      run.live ? tag("td", {}, drawLoad(run.model.loads.get(Number(id)) ?? [], time)) : "",
    ),
  );
  const table = tag("table", {}, tag("thead", {}, tag("tr", {}, head)), tag("tbody", {}, rows));
  const scroll = {
    class: "scroll",
    tabindex: 0,
    role: "region",
    "aria-label": "What each node believes",
  };
  return tag("div", scroll, table);
}
