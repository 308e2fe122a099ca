import assert from "node:assert/strict";
import test from "node:test";

import { load } from "./load.mjs";

const Order = load("order.js")("Order");

// arrivals: [when the browser gets it, node, its clock, kind, more fields]
function merged(arrivals) {
  const order = new Order();
  const events = [];
  for (let now = 0; now < 5000; now += 10) {
    for (const [arrived, node, time, kind, fields] of arrivals)
      if (arrived === now) order.add(node, { node, time, kind, ...fields }, now);
    events.push(...order.take(now));
  }
  return events;
}
const kindsOf = events => events.map(({ kind }) => kind).join(" ");

// Node 2 is a candidate at 100, and node 3 votes at 101; `ahead` is added to the clock of node 2.
const election = (ahead, candidateArrives, voteArrives) => [
  [candidateArrives, 2, 100 + ahead, "candidate", { term: 2 }],
  [candidateArrives, 2, 100.5 + ahead, "sent", { id: "a" }],
  [voteArrives, 3, 101, "received", { id: "a", from: 2 }],
  [voteArrives, 3, 101, "vote_given", { to: 2, term: 2 }],
];

test("nodes that share a clock keep their times, however late their streams are", () => {
  const events = merged(election(0, 190, 110));
  assert.equal(kindsOf(events), "candidate sent received vote_given");
  assert.equal(events[3].at - events[0].at, 1);
});

test("a vote follows its candidate, however the clocks differ", () => {
  for (const ahead of [-3600_000, -200, 15, 200, 3600_000])
    assert.equal(kindsOf(merged(election(ahead, 190, 110))), "candidate sent received vote_given");
});

test("an effect waits for a cause that is late, but not for ever", () => {
  const open = [0, 2, 0, "state"];
  assert.equal(kindsOf(merged([open, ...election(0, 900, 110)])), "state candidate sent received vote_given");
  const [, sent, received] = election(0, 3000, 110);
  assert.equal(kindsOf(merged([open, sent, received])), "state received");
});

test("a request stands before the entry that it has caused", () => {
  const write = [[110, 1, 101, "appended"], [110, 1, 100, "request"], [110, 1, 103, "reply"]];
  assert.equal(kindsOf(merged(write)), "request appended reply");
});
