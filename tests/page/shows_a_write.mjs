// shows_a_write.mjs URL FILE - succeeds if the live page at URL shows a write, and keeps a screenshot.
// scripts/fresh-machine uses it.
import { mkdirSync } from "node:fs";
import { dirname } from "node:path";

import { Browser, findChromium } from "./browser.mjs";

const [url, file] = process.argv.slice(2);
if (!findChromium()) throw new Error("there is no Chromium");
const browser = await Browser.start(findChromium());
try {
  await browser.look({ width: 1280, height: 720 });
  await browser.open(url);
  await browser.until("/Node 1 leads.*Clients have made 1 write/s.test(document.body.innerText)");
  mkdirSync(dirname(file), { recursive: true });
  await browser.shot(file);
} finally {
  await browser.stop();
}
