// browser.mjs - drives a headless Chromium through its DevTools protocol, over a pipe.
import { spawn } from "node:child_process";
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

const kNames = ["chromium", "chromium-browser", "google-chrome", "google-chrome-stable"];

// CHROMIUM=FILE, or the first one in PATH; undefined: there is none.
export function findChromium() {
  const paths = process.env.PATH.split(":").flatMap(folder =>
    kNames.map(name => join(folder, name)),
  );
  return [process.env.CHROMIUM, ...paths].find(file => file && existsSync(file));
}

export class Browser {
  static async start(program) {
    const browser = new Browser();
    browser.profile = mkdtempSync(join(tmpdir(), "page-test-"));
    browser.process = spawn(
      program,
      [
        "--headless=new",
        ...(process.getuid?.() === 0 ? ["--no-sandbox"] : []), // as root, it does not start otherwise
        "--disable-background-networking",
        "--disable-component-update",
        "--disable-quic",
        "--disable-sync",
        "--no-first-run",
        "--disable-gpu",
        "--hide-scrollbars",
        "--mute-audio",
        "--no-proxy-server",
        "--remote-debugging-pipe",
        "--disable-features=LocalNetworkAccessChecks", // see serve()
        "--user-data-dir=" + browser.profile,
        "about:blank",
      ],
      { stdio: ["ignore", "ignore", "ignore", "pipe", "pipe"] },
    );
    browser.waiting = new Map();
    browser.listeners = [];
    let buffer = "";
    browser.process.stdio[4].on("data", data => {
      const parts = (buffer + data).split("\0");
      buffer = parts.pop();
      for (const part of parts) browser.receive(JSON.parse(part));
    });
    const { targetInfos } = await browser.send("Target.getTargets");
    const { sessionId } = await browser.send("Target.attachToTarget", {
      targetId: targetInfos.find(info => info.type === "page").targetId,
      flatten: true,
    });
    browser.session = sessionId;
    browser.problems = [];
    browser.listeners.push(({ method, params }) => {
      if (method === "Runtime.exceptionThrown")
        browser.problems.push(
          params.exceptionDetails.exception?.description ?? params.exceptionDetails.text,
        );
    });
    // Errors in the console, such as an invalid attribute of a picture. A dead node causes network errors.
    browser.listeners.push(({ method, params: { entry } = {} }) => {
      if (method === "Log.entryAdded" && entry.level === "error" && entry.source !== "network")
        browser.problems.push(entry.text);
    });
    await browser.send("Log.enable");
    await browser.send("Page.enable");
    await browser.send("Runtime.enable");
    return browser;
  }

  receive(message) {
    const waiting = this.waiting.get(message.id);
    this.waiting.delete(message.id);
    if (waiting)
      message.error
        ? waiting.reject(new Error(message.error.message))
        : waiting.resolve(message.result);
    else for (const listener of this.listeners) listener(message);
  }

  send(method, params = {}) {
    const id = (this.last = (this.last ?? 0) + 1);
    this.process.stdio[3].write(
      JSON.stringify({ id, method, params, ...(this.session && { sessionId: this.session }) }) +
        "\0",
    );
    return new Promise((resolve, reject) => this.waiting.set(id, { resolve, reject }));
  }

  // Shows this file instead of what servers answer for the page "/".
  async serve(file) {
    const body = readFileSync(file).toString("base64");
    const responseHeaders = [{ name: "Content-Type", value: "text/html; charset=utf-8" }];
    this.listeners.push(({ method, params }) => {
      if (method !== "Fetch.requestPaused") return;
      const { requestId } = params;
      this.send("Fetch.fulfillRequest", { requestId, responseCode: 200, responseHeaders, body });
    });
    const patterns = [{ urlPattern: "http://*/", resourceType: "Document" }];
    await this.send("Fetch.enable", { patterns });
  }

  async look({ width, height, dark = false, calm = false }) {
    await this.send("Emulation.setDeviceMetricsOverride", {
      width,
      height,
      deviceScaleFactor: width < 500 ? 2 : 1,
      mobile: width < 500,
    });
    await this.send("Emulation.setEmulatedMedia", {
      features: [
        { name: "prefers-color-scheme", value: dark ? "dark" : "light" },
        { name: "prefers-reduced-motion", value: calm ? "reduce" : "no-preference" },
      ],
    });
  }

  async open(url) {
    const loaded = new Promise(resolve =>
      this.listeners.push(({ method }) => method === "Page.loadEventFired" && resolve()),
    );
    await this.send("Page.navigate", { url: "about:blank" });
    await this.send("Page.navigate", { url });
    await loaded;
    await this.until("document.readyState === 'complete'");
  }

  // The value of an expression in the page.
  async evaluate(expression) {
    const { result, exceptionDetails } = await this.send("Runtime.evaluate", {
      expression,
      returnByValue: true,
      awaitPromise: true,
    });
    if (exceptionDetails)
      throw new Error(exceptionDetails.exception?.description ?? exceptionDetails.text);
    return result.value;
  }

  // Waits until an expression is true in the page, and returns its value.
  async until(expression, seconds = 20) {
    for (const end = Date.now() + seconds * 1000; Date.now() < end;) {
      const value = await this.evaluate(expression);
      if (value) return value;
      await new Promise(resolve => setTimeout(resolve, 50));
    }
    throw new Error(`not true within ${seconds} s: ${expression}`);
  }

  // Waits until what has changed is drawn.
  frame() {
    return this.evaluate(
      "new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done)))",
    );
  }

  async key(key, code = key) {
    const event = { key, code, ...(key === "Enter" && { text: "\r" }) };
    await this.send("Input.dispatchKeyEvent", { type: "keyDown", ...event });
    await this.send("Input.dispatchKeyEvent", { type: "keyUp", ...event });
  }

  // Clicks as a person would: with the mouse, on the middle of an element that is enabled and visible.
  // If the element has moved away meanwhile, the page does not get the click, and it is repeated.
  async press(selector, whileDown = () => {}) {
    for (let tries = 0; tries < 10; tries++) {
      const point = await this.middleOf(selector + ":not(:disabled)");
      await this.evaluate(`window.hasHit = false; addEventListener("click", window.aim = event => {
        window.hasHit = !!event.target.closest(${JSON.stringify(selector)});
        if (!window.hasHit) event.stopImmediatePropagation();
      }, true)`);
      const mouse = type =>
        this.send("Input.dispatchMouseEvent", { type, ...point, button: "left", clickCount: 1 });
      await mouse("mousePressed");
      await whileDown();
      await mouse("mouseReleased");
      if (await this.evaluate(`removeEventListener("click", window.aim, true), window.hasHit`)) return;
    }
    throw new Error(`ten clicks did not reach ${selector}`);
  }

  middleOf(selector) {
    const element = `document.querySelector(${JSON.stringify(selector)})`;
    return this.until(`(element => {
      element?.scrollIntoView({ block: "nearest" });
      const box = element?.getBoundingClientRect();
      const middle = box && { x: box.x + box.width / 2, y: box.y + box.height / 2 };
      return middle && element.contains(document.elementFromPoint(middle.x, middle.y)) && middle;
    })(${element})`);
  }

  // whole: the whole page instead of what fits into the window.
  async shot(file, { whole = false } = {}) {
    const { data } = await this.send("Page.captureScreenshot", {
      format: "png",
      captureBeyondViewport: whole,
    });
    writeFileSync(file, Buffer.from(data, "base64"));
  }

  async stop() {
    const ended = new Promise(resolve => this.process.once("exit", resolve));
    this.send("Browser.close").catch(() => {});
    await ended;
    rmSync(this.profile, { recursive: true, force: true, maxRetries: 5, retryDelay: 100 });
  }
}
