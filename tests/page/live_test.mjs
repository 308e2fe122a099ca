// The page as ./seshat serves it, while the leader of a real cluster is killed, or cut off from the others.
import assert from "node:assert/strict";
import { mkdirSync } from "node:fs";
import test from "node:test";
import { fileURLToPath } from "node:url";

import { Browser, findChromium } from "./browser.mjs";
import { RealCluster, untilPageKnows, whatIsMissing } from "./real_cluster.mjs";
import { SplitCluster } from "./split_cluster.mjs";

const root = fileURLToPath(new URL("../../", import.meta.url));
const chromium = findChromium();
const missing = whatIsMissing();

// High enough for all pictures.
const kDesktop = { width: 1440, height: 1150 };
const kPhone = { width: 375, height: 1950 };

test("kill -9 of a leader, seen in the page of another node", { skip: missing }, async () => {
  const cluster = await RealCluster.start();
  let browser;
  try {
    const { leader } = cluster;
    const url = cluster.url((leader % 3) + 1);
    browser = await Browser.start(chromium);
    const pick = `document.querySelector('[data-pick="n:${leader}"]')?.classList`;
    const shot = name => browser.shot(`${root}build/page/killed-${name}.png`);
    mkdirSync(root + "build/page", { recursive: true });
    await browser.look(kDesktop);
    await untilPageKnows(url, 3);
    await browser.open(url + "#dense");
    await browser.until(`${pick}?.contains("leader")`);
    await shot("before");
    cluster.kill(leader);
    await browser.until(`${pick}?.contains("offline") && !!document.querySelector(".node.leader")`);
    await shot("after");
    assert.equal(await browser.evaluate("document.querySelectorAll('[data-press]').length"), 0);
    cluster.restart(leader);
    await browser.until(`${pick}?.contains("follower")`);
    await shot("back");
    assert.equal(
      await browser.evaluate("document.querySelectorAll('.properties .broken').length"),
      0,
    );
    assert.deepEqual(browser.problems, []);
  } finally {
    await browser?.stop();
    await cluster.stop();
  }
});

test("a partition of real nodes: what each side believes", { skip: missing }, async t => {
  const cluster = new SplitCluster();
  let browser;
  try {
    const whyNot = cluster.connect();
    if (whyNot) return t.skip(whyNot);
    await cluster.start();
    browser = await Browser.start(chromium);
    const click = async selector => {
      await browser.until(`!!document.querySelector("${selector}")`);
      await browser.evaluate(`document.querySelector("${selector}").click()`);
    };
    const shot = async name => {
      await browser.frame();
      await browser.shot(`${root}build/page/split-${name}.png`);
    };
    mkdirSync(root + "build/page", { recursive: true });
    await browser.look(kDesktop);
    await browser.open(cluster.url(1) + "#dense");
    // Waits until the page reaches every node, and the sorted roles match. Returns them, that of node 1 first.
    const roles = `[...document.querySelectorAll(".role")].map(role => role.textContent)`;
    const untilRoles = pattern =>
      browser.until(
        `document.getElementById("subtitle").textContent.startsWith("Connected to nodes 1, 2, 3.")
          && ${pattern}.test(${roles}.sort().join()) && ${roles}`,
      );
    const kOneLeads = /^follows (\d),follows \1,leader$/;
    const old = (await untilRoles(kOneLeads)).indexOf("leader") + 1;
    cluster.isolate(old);
    await browser.until(`!!document.querySelector(".node.leader:not([data-pick='n:${old}'])")`);

    // Back to the moment of the election. The old leader has not noticed anything yet, or just knows that
    // it has no majority.
    await click("[data-jump=election][data-step='-1']");
    const then = await browser.evaluate(roles);
    assert.match(then[old - 1], /^(leader of an old term|knows no leader|pre-candidate.*)$/);
    assert.ok(then.includes("leader"));
    await shot("election");

    await click("[data-do=follow]");
    const apart = await untilRoles(/^follows \d,leader,pre-candidate: 1 vote, needs 2$/);
    assert.match(apart[old - 1], /^pre-candidate/);
    await shot("apart");
    await browser.look(kPhone);
    await shot("apart-phone");
    await browser.look(kDesktop);

    cluster.heal();
    const healed = await untilRoles(kOneLeads);
    assert.match(healed[old - 1], /^follows/);
    await shot("healed");
    assert.equal(
      await browser.evaluate("document.querySelectorAll('.properties .broken').length"),
      0,
    );
    assert.deepEqual(browser.problems, []);
  } finally {
    await browser?.stop();
    await cluster.stop();
  }
});
