// The page of `make cluster SHARDS=12`. A screenshot is kept in build/page.
import assert from "node:assert/strict";
import { mkdirSync } from "node:fs";
import { after, before, describe, test } from "node:test";
import { fileURLToPath } from "node:url";

import { Browser, findChromium } from "./browser.mjs";
import { RealCluster, whatIsMissing } from "./real_cluster.mjs";

const folder = fileURLToPath(new URL("../../build/page/", import.meta.url));

describe("the page of a cluster with many shards", { skip: whatIsMissing() }, () => {
  let cluster, browser;
  before(async () => {
    mkdirSync(folder, { recursive: true });
    cluster = await RealCluster.start({ writes: false, shards: 12 });
    await cluster.untilBalanced();
    browser = await Browser.start(findChromium());
    await browser.look({ width: 1280, height: 800 });
    await browser.open(cluster.url(0));
  });
  after(async () => {
    await browser?.stop();
    await cluster?.stop();
  });

  const led = selector => `document.querySelectorAll('.shards ${selector} td.leads').length`;
  const says = (selector, pattern) =>
    browser.until(`${pattern}.exec(document.querySelector("${selector}")?.innerText)`);

  test("each node leads four shards, and a write goes to the shard that is shown", async () => {
    for (const node of [1, 2, 3]) await browser.until(`${led(`[data-node="${node}"]`)} === 4`);
    await says(".headline", /^Shard 2: Node \d leads/);
    await browser.press('[data-press="write"]');
    await says("figure.steps", /a client sent SET. Node \d confirmed it/);
  });

  test("the page does not mix two groups, however often it is loaded", async () => {
    for (let load = 0; load < 15; load++) {
      await browser.open(cluster.url(0) + "#dense");
      await says(".headline", /^Shard 2: Node \d leads/);
      await browser.until(`document.querySelector(".holds") && !document.querySelector(".broken")`);
    }
    await browser.open(cluster.url(0));
    await says(".headline", /^Shard 2: Node \d leads/);
  });

  test("the shards of a dead node go to the others, and the page says which", async () => {
    await browser.press('[data-press="kill/3"]');
    await browser.until(`${led('[data-node="3"]')} === 0 && ${led("")} === 12`);
    const [, shards] = await says(".shards .picture", /taken over shards ([\d, and]+) from node 3/);
    assert.equal(shards.split(/, | and /).length, 4);
    await browser.shot(folder + "shards.png");
  });
});
