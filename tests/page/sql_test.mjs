// What the page says about SQL. tests/monitoring/monitoring_test.py checks that real nodes send these figures.
import assert from "node:assert/strict";
import { test } from "node:test";

import { load } from "./load.mjs";

const page = load("markup.js", "checks.js", "model.js", "explain.js", "cluster.js", "story.js", "run.js");

const primary = (id, more) => ({ sql: "primary", sql_primary: id, ...more });
const replicaOf = id => ({ sql: "replica", sql_primary: id });

// The headline and the table, after the nodes 1, 2, ... have sent `figures`, and then `events`.
function shown(figures, ...events) {
  const model = page("new Model()");
  const usual = { kind: "figures", writes: 0, reads: 0, clients: 0, lag: 0 };
  const reports = figures.map((each, i) => ({ ...usual, node: i + 1, ...each }));
  for (const event of [...reports, ...events]) model.push({ time: 1, ...event });
  const view = { state: model.latest, time: 1 };
  return page("drawHeadline")(view) + page("drawBeliefs")({ live: true, model }, view);
}

test("the page of a cluster without SQL does not mention it", () => {
  assert.doesNotMatch(shown([{}, {}, {}]), /SQL/);
});

test("the headline names the primary, and the table has the role of each node", () => {
  const text = shown([replicaOf(2), primary(2), { sql: "no copy", sql_primary: 2 }]);
  assert.match(text, /Node 2 has the SQL primary\..*>SQL<.*>replica<.*>primary<.*>no copy</s);
});

test("a dead node is not shown as the primary, even if the last figures name it", () => {
  const text = shown([replicaOf(2), primary(2), replicaOf(2)], { kind: "crash", node: 2 });
  assert.match(text, /SQL has no primary/);
  assert.doesNotMatch(text, />primary</);
});

test("if two nodes claim the primary, the headline follows the majority", () => {
  assert.match(shown([primary(1), replicaOf(3), primary(3)]), /Node 3 has the SQL primary/);
});

test("the headline says when commits wait", () => {
  assert.match(shown([primary(1, { sql_commits_wait: true })]), /but commits wait/);
});
