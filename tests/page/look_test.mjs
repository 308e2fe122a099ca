// Opens the page in a headless Chromium, uses it, and keeps screenshots in build/page to look at.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { after, before, describe, test } from "node:test";
import { fileURLToPath } from "node:url";

import { Browser, findChromium } from "./browser.mjs";
import { FakeCluster } from "./fake_cluster.mjs";
import { leaderOf, runs, simulate } from "./small_raft.mjs";

const root = fileURLToPath(new URL("../../", import.meta.url));
const folder = root + "build/page/";
const page = root + "build/gen/seshat/add_ons/http/page.html";
const chromium = findChromium();

const kDesktop = { width: 1280, height: 800 };
const kPhone = { width: 390, height: 800 };

// Writes a replay of the given runs, and returns its address.
function replay(name, ...recorded) {
  const files = recorded.flatMap((events, i) => {
    const about = {
      title: `Seed ${i + 7}`,
      command: "make sim-show SEED=7",
      deliver_command: "make sim-show SEED=7 DELIVER=PACKET",
    };
    const stem = `${folder}${name}-${i}`;
    writeFileSync(stem + ".json", JSON.stringify(about));
    writeFileSync(stem + ".ndjson", events.map(event => JSON.stringify(event) + "\n").join(""));
    return [stem + ".json", stem + ".ndjson"];
  });
  const file = `${folder}${name}.html`;
  execFileSync(root + "scripts/build-page", ["replay", file, ...files], {
    env: { ...process.env, PAGE: page },
  });
  return "file://" + file;
}

describe("in a browser", { skip: chromium ? false : "there is no Chromium" }, () => {
  let browser;
  before(async () => {
    mkdirSync(folder, { recursive: true });
    browser = await Browser.start(chromium);
  });
  after(() => browser?.stop());

  const text = selector =>
    browser.evaluate(`document.querySelector(${JSON.stringify(selector)}).textContent`);
  const click = selector =>
    browser.evaluate(
      `document.querySelector(${JSON.stringify(selector)}).dispatchEvent(new ` +
        `MouseEvent("click", { bubbles: true }))`,
    );

  // Nothing went wrong, and nothing is wider than the window.
  async function shot(name) {
    await browser.shot(`${folder}${name}.png`);
    assert.deepEqual(browser.problems.splice(0), []);
    assert.ok(
      await browser.evaluate("document.documentElement.scrollWidth <= innerWidth"),
      "the page is too wide",
    );
    const outside = `[...document.querySelectorAll("#player :is(button, select, input), td")]
      .filter(one => (innerWidth > 500 || one.tagName !== "TD") && !one.closest(".two"))
      .filter(one => one.getBoundingClientRect().right > one.closest("figure, footer").getBoundingClientRect().right)
      .map(one => one.outerHTML)`;
    assert.deepEqual(await browser.evaluate(outside), []);
  }

  async function shotsOf(name) {
    for (const [look, size] of Object.entries({ desktop: kDesktop, phone: kPhone })) {
      for (const dark of [false, true]) {
        await browser.look({ ...size, dark });
        await browser.frame();
        await shot(`${name}-${look}${dark ? "-dark" : ""}`);
      }
    }
  }

  test("a replay opens at a violation, and says what broke and what led to it", async () => {
    await browser.look(kDesktop);
    await browser.open(replay("violation", runs.broken()) + "#violation");
    assert.match(await text("#details"), /This breaks Leader Completeness/);
    assert.match(await text("#details ol"), /The network split/);
    assert.match(await text(".properties"), /✕ Leader Completeness/);
    await shotsOf("violation");
  });

  test("a replay begins just before the first election, and its text follows the time", async () => {
    await browser.open(replay("begin", runs.crash()));
    assert.match(await text(".headline"), /^Nobody leads/);
    const wait = await browser.evaluate(
      "(({ model }) => model.at(model.marks.election[0]).at - page.player.time)(page.runs[0])",
    );
    assert.ok(wait > 0 && wait < 100, `the election ends after ${wait} ms`);
    await click("[data-do=play]");
    await browser.until(`/^Node . leads/.test(document.querySelector(".headline").textContent)`);
    await browser.until(`/is committed/.test(document.querySelector("#details h2").textContent)`);
  });

  test("everything works with the keyboard alone", async () => {
    await browser.look(kDesktop);
    await browser.open(replay("keyboard", runs.crash()));
    const step = () => text("output small");
    await browser.key("ArrowRight");
    const first = await step();
    await browser.key("ArrowRight");
    assert.notEqual(await step(), first);
    await browser.key("ArrowLeft");
    assert.equal(await step(), first);
    await browser.evaluate(`document.querySelector('[data-pick="n:1"]').focus()`);
    await browser.key("ArrowRight");
    await browser.key("Enter");
    assert.match(await text("#details h2"), /^Node 2/);
    await browser.key("Escape");
    assert.equal(await browser.evaluate("document.activeElement.dataset.pick"), "n:2");
  });

  test("a replay plays to its end, forwards and backwards", async () => {
    await browser.open(replay("play", runs.calm()));
    await browser.evaluate(
      `document.querySelector("select").value = "25"; ` +
        `document.querySelector("select").dispatchEvent(new Event("change"))`,
    );
    await click("[data-do=play]");
    await browser.until("Number(document.querySelector('input[type=range]').value) > 400");
    await click("[data-do=back]");
    await browser.until("Number(document.querySelector('input[type=range]').value) < 100");
    assert.deepEqual(browser.problems.splice(0), []);
  });

  test("a lost message comes with the command that delivers it", async () => {
    await browser.open(replay("lost", runs.partition()) + "#lost");
    assert.match(await text(".copy code"), /^make sim-show SEED=7 DELIVER=\d+$/);
    await shotsOf("lost");
  });

  test("two runs are compared at the same time", async () => {
    await browser.look(kDesktop);
    await browser.open(replay("compare", runs.partition(), runs.crash()) + "#step=1200");
    assert.equal(await browser.evaluate("document.querySelectorAll('.run').length"), 2);
    await shotsOf("compare");
  });

  test("a live page shows the crash of a leader, and the next one", async () => {
    let leader;
    const crash = cluster => cluster.crash((leader = leaderOf(cluster)));
    const events = simulate({ seed: 5, endAt: 60000, writes: 300, script: [[5000, crash]] });
    const cluster = await FakeCluster.start(events, readFileSync(page));
    try {
      await browser.look(kDesktop);
      await browser.open(cluster.url((leader % 3) + 1) + "#dense");
      await browser.until(
        "/Connected to nodes 1, 2, 3/.test(document.getElementById('subtitle').textContent)",
      );
      await cluster.until(5000);
      cluster.kill(leader);
      await browser.until(
        `/Node ${leader} can't be reached/.test(document.getElementById('subtitle').textContent)`,
      );
      await browser.until("document.querySelectorAll('.node.leader').length === 1");
      await browser.until(
        `document.querySelector('[data-pick="n:${leader}"]').classList.contains("offline")`,
      );
      await shotsOf("live");
      await click("[data-do=play]");
      await click("[data-jump=election][data-step='-1']");
      assert.match(await text("#details h2"), /is the leader of term/);
    } finally {
      cluster.stop();
    }
  });

  test("a live page shows what each side of a partition believes", async () => {
    const split = cluster =>
      cluster.partition(
        [leaderOf(cluster), (leaderOf(cluster) % 5) + 1],
        [1, 2, 3, 4, 5].filter(
          id => id !== leaderOf(cluster) && id !== (leaderOf(cluster) % 5) + 1,
        ),
      );
    const events = simulate({
      seed: 7,
      nodes: 5,
      endAt: 60000,
      writes: 300,
      script: [[2000, split]],
    });
    const cluster = await FakeCluster.start(events, readFileSync(page));
    try {
      await browser.look(kDesktop);
      await browser.open(cluster.url(1) + "#dense");
      await browser.until("document.querySelectorAll('.node.leader').length === 2", 30);
      assert.match(await text(".cluster svg"), /leader of an old term/);
      await shotsOf("live-partition");
    } finally {
      cluster.stop();
    }
  });
});
