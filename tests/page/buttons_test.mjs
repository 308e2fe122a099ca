// The page of `make cluster`: its story and its buttons. Screenshots are kept in build/page.
import assert from "node:assert/strict";
import { mkdirSync } from "node:fs";
import { request } from "node:http";
import { createServer } from "node:net";
import { after, before, describe, test } from "node:test";
import { fileURLToPath } from "node:url";

import { Browser, findChromium } from "./browser.mjs";
import { RealCluster, untilPageKnows, whatIsMissing } from "./real_cluster.mjs";

const folder = fileURLToPath(new URL("../../build/page/", import.meta.url));
const kLooks = { 1280: { width: 1280, height: 720 }, 390: { width: 390, height: 844 } };

// Every effect that stands before its cause, as text. It uses nothing of the page but the order.
function effectsBeforeCauses(events) {
  const wrong = [];
  events.forEach((event, at) => {
    const { kind, node, term } = event;
    const earlier = test => events.slice(0, at).some(test);
    const need = (isThere, what) => isThere || wrong.push(`${JSON.stringify(event)} before ${what}`);
    const isCandidate = id => one => one.kind === "candidate" && one.node === id && one.term === term;
    if (kind === "vote_given" && !event.pre) need(earlier(isCandidate(event.to)), "its candidate");
    if (kind === "leader")
      need(earlier(one => one.kind === "vote_given" && !one.pre && one.to === node && one.term === term), "a vote");
    if (kind === "follower" && event.leader)
      need(!events.slice(at).some(one => one.kind === "leader" && one.term === term), "its leader");
    if (kind === "received" && !earlier(one => one.kind === "sent" && one.id === event.id))
      need(!events.some(one => one.kind === "sent" && one.id === event.id), "it was sent");
  });
  return wrong;
}

describe("the page of make cluster", { skip: whatIsMissing() }, () => {
  let cluster, browser;
  before(async () => {
    mkdirSync(folder, { recursive: true });
    cluster = await RealCluster.start({ writes: false });
    browser = await Browser.start(findChromium());
    if (process.env.PAGE) await browser.serve(process.env.PAGE);
    await browser.look(kLooks[1280]);
    await browser.open(cluster.url(0));
  });
  after(async () => {
    await browser?.stop();
    await cluster?.stop();
  });

  const shows = (selector, pattern) =>
    browser.until(`${pattern}.exec(document.querySelector("${selector}")?.innerText)`);
  const press = action => browser.press(`[data-press="${action}"]`);
  const kAllWork = /^Node (\d) leads. It copies every write to nodes/;
  async function leader() {
    await browser.until(`document.querySelectorAll(".node.follower").length === 2`);
    await shows("#subtitle", /Connected to nodes 1, 2, 3/);
    return (await shows(".headline", kAllWork))[1];
  }
  const untilReplaced = old =>
    shows(".headline", new RegExp(`^Node [^${old}] leads. It copies every write to node `));

  async function shots(name) {
    for (const [width, size] of Object.entries(kLooks)) {
      for (const dark of [false, true]) {
        await browser.look({ ...size, dark });
        await browser.frame();
        await browser.shot(`${folder}story-${name}-${width}${dark ? "-dark" : ""}.png`);
        assert.ok(await browser.evaluate("document.documentElement.scrollWidth <= innerWidth"));
      }
    }
    await browser.look(kLooks[1280]);
    assert.deepEqual(browser.problems.splice(0), []);
  }

  test("it shows who leads, a write, and the death of the leader", async () => {
    const old = await leader();
    await press("write");
    await shows("figure.steps", new RegExp(`sent SET. Node ${old} confirmed it`));
    await shots("write");
    await browser.press(".main [data-press^=kill]");
    await shows("figure.steps", new RegExp(`Node ${old}, the leader, died. Node . took over`));
    await shots("killed");
    await press(`start/${old}`);
    await leader();
    await browser.press("#view");
    await shows(".nodes", /leader/);
    await shots("dense");
    await browser.press("#view");
  });

  test("a click counts although the buttons change while the mouse is down", async () => {
    await leader();
    await browser.press(`[data-press="write"]`, () =>
      browser.evaluate(`page.runs[0].pressed = "news " + Math.random(); page.draw()`),
    );
    await browser.until(`page.runs[0].pressed === ""`);
  });

  test("a leader that is paused or cut off is replaced, and follows afterwards", async () => {
    for (const action of ["pause", "cut-off"]) {
      const old = await leader();
      await press(`${action}/${old}`);
      await untilReplaced(old);
      await browser.shot(`${folder}story-${action}.png`);
      await press(`start/${old}`);
      await shows(".headline", kAllWork);
    }
    assert.equal(await browser.evaluate("page.runs[0].model.marks.violation.length"), 0);
  });

  test("MOVED is not an error, and the script is not a client", async () => {
    await leader();
    cluster.write();
    const requests = "[...page.runs[0].model.requests.values()]";
    await browser.until(`${requests}.filter(one => outcomeOf(one) === "redirected").length === 2`);
    const commands = await browser.evaluate(`${requests}.map(one => one.text)`);
    assert.deepEqual([...new Set(commands)].sort(), ["incr", "set"]);
  });

  test("in twenty kills, no effect stands before its cause", async () => {
    for (let kills = 0; kills < 20; kills++) {
      const old = await leader();
      const begin = await browser.evaluate("page.runs[0].model.end");
      await press(`kill/${old}`);
      await untilReplaced(old);
      const { events, causes } = await browser.evaluate(`(({ model }) => ({
        events: model.events.slice(${begin} - model.first),
        causes: causesOf(model, model.marks.election.at(-1)).map(at => explain(model.at(at)).title),
      }))(page.runs[0])`);
      await press(`start/${old}`);
      assert.deepEqual(effectsBeforeCauses(events), []);
      assert.equal(causes[0], `Node ${old}, the leader, died`);
    }
    assert.deepEqual(browser.problems.splice(0), []);
  });

  test("the script does not adopt a stranger that listens on the port of a dead node", async () => {
    await leader();
    await press("kill/1");
    await browser.until(`page.runs[0].processes[0].state === "dead"`);
    let answers = 0;
    const reply = `process_id:${process.pid}`;
    const stranger = createServer(socket =>
      socket.on("error", () => {}).end(`+OK\r\n$${reply.length}\r\n${reply}\r\n`, () => answers++).resume(),
    );
    await new Promise(resolve => stranger.listen(cluster.port, "127.0.0.1", resolve));
    for (const end = Date.now() + 20_000; answers < 3 && Date.now() < end; ) await browser.frame();
    await new Promise(resolve => stranger.close(resolve));
    assert.ok(answers >= 3, "the script did not ask the stranger");
    assert.equal(await browser.evaluate("page.runs[0].processes[0].state"), "dead");
    await press("start/1");
  });

  test("an open page shows a node that has joined later", async () => {
    await leader();
    await untilPageKnows(cluster.url(1), 3);
    await browser.open(cluster.url(1));
    await shows("#subtitle", /Connected to nodes 1, 2, 3/);
    cluster.join(4);
    // The page loads itself again. A look at that moment fails, and is repeated.
    const showsAll = () => shows("#subtitle", /Connected to nodes 1, 2, 3, 4/);
    await showsAll().catch(showsAll);
  });

  test("the buttons need the token, and refuse other web sites", async () => {
    const { token } = await (await fetch(cluster.url(0) + "token")).json();
    const status = (path, method, headers) =>
      new Promise(resolve =>
        request(cluster.url(0) + path, { method, headers }, answer => resolve(answer.resume().statusCode)).end(),
      );
    assert.equal(await status("kill/1", "POST", {}), 403);
    assert.equal(await status("kill/1", "GET", { "X-Token": token }), 404);
    assert.equal(await status("kill/1", "POST", { "X-Token": token, Origin: "http://evil.example" }), 403);
    assert.equal(await status("token", "GET", { Host: "evil.example:9090" }), 403);
    assert.equal(await status("write", "POST", { "X-Token": token }), 200);
  });
});
