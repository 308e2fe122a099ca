import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import test from "node:test";
import { Script } from "node:vm";

import { load } from "./load.mjs";
import { runs, simulate } from "./small_raft.mjs";

const eventsPage = new URL("../../docs/page.md", import.meta.url);
const page = load("model.js", "checks.js", "explain.js");
const Model = page("Model");
// Objects of the page have other prototypes.
const plain = value => JSON.parse(JSON.stringify(value));

function modelOf(events, options) {
  const model = new Model(options);
  for (const event of events) model.push({ ...event });
  return model;
}

const node1 = fields => ({ time: 1, node: 1, group: 2, term: 1, ...fields });

test("the state at any step is the same, in whatever order steps are visited", () => {
  const events = runs.crash();
  const model = modelOf(events);
  const forward = [];
  for (let at = 0; at < model.end; at++) forward.push(plain(model.stateAt(at)));
  for (let at = model.end - 1; at >= 0; at -= 37)
    assert.deepEqual(plain(model.stateAt(at)), forward[at]);
  assert.deepEqual(plain(modelOf(events.slice(0, 500)).latest), forward[499]);
});

test("a pause that has ended in time, or that of a replaced leader, is no loss of the leader", () => {
  const leads = (node, term) => node1({ kind: "leader", node, term });
  const lossOf = events => page("lossBefore")(modelOf(events), events.length - 1);
  const [paused, resumed] = ["paused", "resumed"].map(kind => node1({ kind }));
  assert.equal(lossOf([leads(1, 1), paused, leads(2, 2)]), 1);
  assert.equal(lossOf([leads(1, 1), paused, resumed, leads(2, 2)]), -1);
  assert.equal(lossOf([leads(1, 1), leads(2, 2), paused, leads(3, 3)]), -1);
});

test("no two scripts of the page declare the same name", () => {
  const folder = new URL("../../include/seshat/add_ons/http/page/", import.meta.url);
  const scripts = readdirSync(folder).filter(name => name.endsWith(".js"));
  const joined = scripts.map(name => readFileSync(new URL(name, folder), "utf8")).join("\n");
  assert.doesNotThrow(() => new Script(joined));
});

test("before the first event there is no node", () => {
  assert.deepEqual(plain(modelOf(runs.calm()).stateAt(-1).nodes), {});
});

test("a follower's log is cut where it conflicts, and grows with the leader's terms (§5.3)", () => {
  const model = modelOf([
    node1({ kind: "appended", first: 1, last: 4, entry_term: 1 }),
    node1({ kind: "durable", last: 4 }),
    node1({ kind: "truncated", from: 3 }),
    node1({ kind: "appended", first: 3, last: 5, entry_term: 2 }),
  ]);
  const node = model.latest.nodes[1];
  assert.deepEqual(plain(node.log), [
    [1, 1],
    [3, 2],
  ]);
  assert.equal(node.last, 5);
  assert.equal(node.durable, 2);
});

test("a crash loses what was not on disk", () => {
  const model = modelOf([
    node1({ kind: "appended", first: 1, last: 3, entry_term: 1 }),
    node1({ kind: "durable", last: 2 }),
    node1({ kind: "crash" }),
  ]);
  assert.equal(model.latest.nodes[1].last, 2);
  assert.equal(model.latest.nodes[1].up, false);
});

test("equal messages are matched in the order in which they were sent", () => {
  const sent = time => node1({ time, kind: "sent", id: "a", to: 2, message: "Heartbeat" });
  const model = modelOf([
    sent(1),
    sent(2),
    { time: 3, kind: "lost", id: "a", from: 1, to: 2, message: "Heartbeat", why: "random" },
    {
      time: 4,
      node: 2,
      group: 2,
      term: 1,
      kind: "received",
      id: "a",
      from: 1,
      message: "Heartbeat",
    },
  ]);
  const [first, second] = model.messages.list;
  assert.equal(first.lost, "random");
  assert.equal(second.end, 3);
  assert.equal(model.messages.flying(1, 2, 0).length, 2);
  assert.equal(model.messages.flying(3, 4, 0).length, 0);
});

test("a live page keeps a bounded number of events, and every position keeps its meaning", () => {
  const events = runs.partition();
  const whole = modelOf(events),
    bounded = modelOf(events, { keep: 1024 });
  assert.ok(bounded.events.length <= 1024);
  assert.equal(bounded.end, whole.end);
  for (const at of [bounded.first, bounded.first + 300, bounded.end - 1])
    assert.deepEqual(plain(bounded.stateAt(at)), plain(whole.stateAt(at)));
  assert.ok(bounded.messages.list.every(message => message.start >= bounded.first));
});

test("lines that are cut off are left out", () => {
  assert.equal(page("parseEvents")('{"time":1,"kind":"x"}\n{"time":2,"ki').length, 1);
});

test("the causes of an event come from its own node, or reached it by a message", () => {
  const model = modelOf(runs.crash());
  const [, second] = model.marks.election;
  const causes = page("causesOf")(model, second).map(at => model.at(at));
  assert.match(page("explain")(causes[0]).title, /^Node ., the leader, died$/);
  assert.ok(causes.some(event => event.kind === "candidate"));
  const voters = causes.filter(
    event => event.kind === "vote_given" && event.term === model.at(second).term,
  );
  assert.equal(voters.length, 1); // its own vote and one other are a majority of three
});

test("a leader that commits an entry of an earlier term is named as the cause (Figure 8)", () => {
  const commit = last => [
    node1({ kind: "appended", first: 1, last: 2, entry_term: 2, term: 2 }),
    node1({ kind: "leader", term: 4 }),
    node1({ kind: "appended", first: 3, last: 3, entry_term: 4, term: 4 }),
    node1({ kind: "committed", last, term: 4 }),
    { time: 2, node: 5, group: 2, term: 5, kind: "violation", property: "Leader Completeness" },
  ];
  const titles = model => page("causesOf")(model, 4).map(at => page("explain")(model.at(at)).title);
  assert.match(titles(modelOf(commit(2))).join(), /term 4, counts entry 2 of the earlier term 2 as/);
  assert.doesNotMatch(titles(modelOf(commit(3))).join(), /mistake/);
});

test("every kind of event in docs/page.md is explained", () => {
  const [, ...tables] = readFileSync(eventsPage, "utf8").split("| kind |");
  const rows = tables.flatMap(table => table.match(/^\| `.*?\|/gm));
  const names = rows.flatMap(row => row.match(/\w+/g));
  assert.ok(names.length > 25);
  for (const name of names) assert.ok(page("kKinds")[name], name);
});

test("every event of a run has a title, and every message is explained", () => {
  const kinds = page("kKinds"),
    messages = page("kMessages");
  for (const event of Object.values(runs).flatMap(make => make())) {
    assert.ok(kinds[event.kind], event.kind);
    if (event.message) assert.ok(messages[event.message], event.message);
    assert.doesNotMatch(page("explain")(event).title, /undefined|NaN/);
  }
});

test("a long run is read in time", () => {
  const events = simulate({ seed: 4, nodes: 5, endAt: 30000, writes: 900 });
  const began = performance.now();
  modelOf(events);
  assert.ok(performance.now() - began < 5000);
});
