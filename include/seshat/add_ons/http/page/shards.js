// shards.js - which node leads which shard, in a running cluster with many shards.
//
// Each node lists the shards once a second, and announces at once when it has won an election. A node
// counts as a leader only if it says so itself.
"use strict";

const kFirstShard = 2;
const kShardNewsMs = 30000; // for so long, a shard with a new leader is marked

class ShardView {
  constructor() {
    this.shards = new Map(); // number -> {leader, replicas, before, changedAt}
  }

  // The shards that `node` has listed, and the reshard or move that is under way.
  learn(node, listed, now, move) {
    this.move = move;
    for (const [id, { leader }] of this.shards) {
      if ((leader === node || !leader) && !listed.some(({ shard }) => shard === id)) this.shards.delete(id);
    }
    for (const { shard, leader, replicas } of listed) {
      if (!this.shards.has(shard)) this.shards.set(shard, { leader: 0, replicas });
      const known = this.shards.get(shard);
      if (leader === node) known.replicas = replicas;
      if (leader !== node && known.leader === node) known.hasSteppedDown = true;
      if (leader === node && (!known.leader || known.hasSteppedDown)) this.elected(shard, node, now);
    }
  }

  elected(shard, node, now) {
    const known = this.shards.get(shard);
    if (!known) return;
    if (known.leader && known.leader !== node) Object.assign(known, { before: known.leader, changedAt: now });
    Object.assign(known, { leader: node, hasSteppedDown: false });
  }

  // The page has lost its connection to this node, so others may take over without its word.
  missed(node) {
    for (const known of this.shards.values()) known.hasSteppedDown ||= known.leader === node;
  }
}

// "shard 2", "shards 2 and 5"
const shardsNamed = ids => named(ids).replace("node", "shard");

function shardNews(shards, leaderOf, isNew) {
  const leaderless = shards.filter(([, shard]) => !leaderOf(shard)).map(([id]) => id);
  const moved = new Map(); // by their old leader
  for (const [id, shard] of shards) {
    if (leaderOf(shard) && isNew(shard)) moved.set(shard.before, [...(moved.get(shard.before) ?? []), id]);
  }
  const news = [...moved].map(([from, ids]) => `Other nodes have taken over ${shardsNamed(ids)} from node ${from}.`);
  if (leaderless.length > 0) news.unshift(`Nobody leads ${shardsNamed(leaderless)} now.`);
  return news.join(" ") || "Each shard is a Raft group with its own leader and its own log.";
}

const moveNews = ({ goal, percent, step, problem }) =>
  `Under way: ${goal}: ${percent} %, ${step}.${problem && ` Waiting: ${problem}.`}`;

function drawShards(run, { state }, now = Date.now()) {
  const shards = [...run.shardView.shards].sort(([a], [b]) => a - b);
  const isDown = id => state.nodes[id] !== undefined && !isUp(state.nodes[id]);
  const leaderOf = ({ leader, hasSteppedDown }) => !hasSteppedDown && !isDown(leader) && leader;
  const isNew = ({ changedAt }) => now - changedAt < kShardNewsMs;
  const cell = (node, shard) => {
    if (leaderOf(shard) === node) return tag("td", { class: ["leads", isNew(shard) && "new"], title: "leads" }, "★");
    return shard.replicas.includes(node) ? tag("td", { title: "has a replica" }, "•") : tag("td", {});
  };
  const nodes = [...new Set(shards.flatMap(([, shard]) => shard.replicas))].sort((a, b) => a - b);
  const rows = nodes.map(node =>
    tag(
      "tr",
      { class: isDown(node) && "offline", "data-node": node },
      tag("th", { scope: "row" }, `node ${node}${isDown(node) ? " (down)" : ""}`),
      shards.map(([, shard]) => cell(node, shard)),
    ),
  );
  const head = shards.map(([id]) => tag("th", { scope: "col", class: id === run.group && "shown" }, id));
  const table = tag("table", {}, tag("tr", {}, tag("th", { scope: "col" }, "shard"), head), rows);
  const scroll = { class: "scroll", tabindex: 0, role: "region", "aria-label": "Which node leads which shard" };
  const { move } = run.shardView;
  return tag("div", scroll, table) + tag("p", {}, move ? escaped(moveNews(move)) : shardNews(shards, leaderOf, isNew));
}
