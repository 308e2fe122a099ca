// player.js - moves through one run, or through two at the same time: step, play, drag, jump.
//
// While it follows a live cluster, the time is now. Any other move looks back, as in a replay.
"use strict";

const kJumps = [
  ["difference", "difference", "differences"],
  ["election", "election", "elections"],
  ["lost", "lost message", "lost messages"],
  ["fault", "fault", "faults"],
  ["violation", "violation", "violations"],
];
const kTravelMs = 900; // how long a typical message travels on the screen at normal speed
const kPauseMs = 600; // the longest time on the screen in which nothing happens
const kCalmStepMs = 1200; // for people who want no motion, a replay goes from step to step
const kSpeeds = [
  ["0.25", "¼ speed"],
  ["0.5", "½ speed"],
  ["1", "Normal"],
  ["2", "2 × speed"],
  ["5", "5 × speed"],
  ["25", "25 × speed"],
  ["real", "Real time"],
];

const kButtons = [
  ["back", "◀", "Play backwards"],
  ["previous", "‹", "One step back (left arrow)"],
  ["play", "▶", "Play or pause (space)"],
  ["next", "›", "One step forward (right arrow)"],
];

class Player {
  // changed(): called after every move.
  constructor(element, runs, changed) {
    Object.assign(this, { element, runs, changed, playing: 0, speed: "1" });
    this.run = runs[0]; // its events are the steps
    this.following = this.run.live;
    this.all = this.run.about.heartbeats === true;
    this.position = this.run.model.first;
    this.time = this.run.model.startTime;
    this.calm = matchMedia("(prefers-reduced-motion: reduce)").matches;
    element.hidden = false;
    element.innerHTML = this.markup();
    this.listen();
  }

  markup() {
    const button = ([name, text, title]) =>
      tag("button", { "data-do": name, title, "aria-label": title }, text);
    const option = ([value, name]) => tag("option", { value, selected: value === "1" && "" }, name);
    const heartbeats = tag("input", { type: "checkbox", checked: this.all && "" });
    return [
      '<div class="timeline"><div class="overview"></div>',
      '<input type="range" step="any" aria-label="Time"></div><div class="controls">',
      tag("div", { class: "moves" }, kButtons.map(button)),
      this.run.live ? '<button data-do="follow" class="follow">Live</button>' : "",
      '<output></output><div class="more">',
      tag("select", { "aria-label": "Speed" }, kSpeeds.map(option)),
      tag("label", {}, heartbeats, " Show heartbeats"),
      '<div class="jumps" role="group" aria-label="Jump to"></div></div></div>',
    ].join("");
  }

  listen() {
    this.slider = this.element.querySelector("input[type=range]");
    this.slider.addEventListener("input", () => {
      this.stop();
      this.seek(Number(this.slider.value));
    });
    this.element.querySelector("select").addEventListener("change", event => {
      this.speed = event.target.value;
    });
    this.element.querySelector("input[type=checkbox]").addEventListener("change", event => {
      this.all = event.target.checked;
      this.changed();
    });
    this.element.addEventListener("click", event => {
      const { do: action, jump, step } = event.target.closest("button")?.dataset ?? {};
      if (action) this.act(action);
      if (jump) this.jump(jump, Number(step));
    });
  }

  act(action) {
    if (action === "follow") return this.follow();
    if (this.following) return this.stop();
    if (action === "play") return this.playing ? this.stop() : this.play(1);
    if (action === "back") return this.playing < 0 ? this.stop() : this.play(-1);
    this.stop();
    this.step(action === "next" ? 1 : -1);
  }

  // Shows a live cluster again as it is now.
  follow() {
    this.playing = 0;
    this.following = true;
    this.run.model.keep = kKeepEvents;
    this.run.fit(true);
    this.now();
  }

  now(calmly) {
    this.time = Date.now() - kBehindMs;
    this.position = this.run.model.positionAt(this.time);
    this.changed(calmly);
  }

  lookBack() {
    if (!this.following) return;
    this.following = false;
    this.run.model.keep = 2 * kKeepEvents; // so that what one looks at is not forgotten soon
    this.run.fit();
  }

  matters(position) {
    return this.all || !isQuiet(this.run.model.at(position));
  }

  // The next event in a direction that matters; stays where it is if there is none.
  neighbour(direction) {
    const { model } = this.run;
    for (let at = this.position + direction; at >= model.first && at < model.end; at += direction)
      if (this.matters(at)) return at;
    return this.position;
  }

  step(direction) {
    this.go(this.neighbour(direction));
  }

  go(position) {
    this.lookBack();
    const { model } = this.run;
    this.position = Math.min(Math.max(position, model.first), model.end - 1);
    this.time = model.at(this.position)?.at ?? 0;
    this.isExact = true;
    this.changed();
  }

  seek(time) {
    const { model } = this.run;
    this.time = Math.min(Math.max(time, model.startTime), model.endTime);
    this.position = Math.max(model.positionAt(this.time), model.first);
    this.isExact = false; // the event at this position was not chosen
    this.changed();
  }

  jump(kind, direction) {
    this.stop();
    const marks = this.marksOf(kind);
    const at =
      direction > 0
        ? marks.find(mark => mark > this.position)
        : marks.findLast(mark => mark < this.position);
    if (at !== undefined) this.go(at);
  }

  play(direction) {
    if (this.playing) return void (this.playing = direction);
    if (direction > 0 && this.time >= this.run.model.endTime) this.go(this.run.model.first);
    this.playing = direction;
    let last = performance.now();
    const frame = now => {
      if (!this.playing) return;
      const passed = Math.min(now - last, 100);
      if (!this.calm || now - last > kCalmStepMs) {
        last = now;
        if (this.calm) this.step(this.playing);
        else if (this.speed === "real") this.move(passed);
        else this.move(passed * this.speed * this.rate());
      }
      if (this.time <= this.run.model.startTime && this.playing < 0) this.playing = 0;
      if (this.time >= this.run.model.endTime && this.playing > 0) this.playing = 0;
      this.changed();
      requestAnimationFrame(frame);
    };
    requestAnimationFrame(frame);
  }

  // Messages travel slowly enough to be followed. Pauses in which nothing happens are shortened.
  rate() {
    const { model, pace } = this.run;
    const busy = model.messages
      .flying(this.position, this.time, 0)
      .some(message => (this.all || !isQuiet(message)) && message.end < Infinity);
    const next = this.neighbour(this.playing);
    const gap = Math.abs((model.at(next)?.at ?? this.time) - this.time);
    const slow = pace / kTravelMs;
    // Within a pause, the speed stays the same.
    this.quick = busy || gap === 0 ? slow : Math.max(slow, gap / kPauseMs, this.quick ?? 0);
    return this.quick;
  }

  move(passedMs) {
    const { model } = this.run;
    const time = this.time + this.playing * passedMs;
    this.time = Math.min(Math.max(time, model.startTime), model.endTime);
    this.position = Math.max(model.positionAt(this.time), model.first);
  }

  stop() {
    this.lookBack();
    this.playing = 0;
    this.changed();
  }

  draw() {
    const { model } = this.run;
    const overview = this.element.querySelector(".overview");
    if (this.drawnEnd !== model.end) show(overview, drawOverview(this.run));
    this.drawnEnd = model.end;
    Object.assign(this.slider, { min: model.startTime, max: model.endTime, value: this.time });
    this.slider.setAttribute("aria-valuetext", moment(this.time));
    const step = this.run.live
      ? ""
      : ` <small>step ${number(this.position)} / ${number(model.end - 1)}</small>`;
    this.element.querySelector("output").innerHTML = `<b>${moment(this.time)}</b>${step}`;
    this.element.querySelector("[data-do=follow]")?.setAttribute("aria-pressed", this.following);
    const play = this.element.querySelector("[data-do=play]");
    const moves = this.playing > 0 || this.following;
    play.textContent = moves ? "❚❚" : "▶";
    play.setAttribute("aria-label", moves ? "Pause" : "Play");
    show(this.element.querySelector(".jumps"), this.jumpsMarkup());
  }

  // Lost heartbeats count only while heartbeats are shown.
  marksOf(kind) {
    const { marks, messages, end } = this.run.model;
    if (kind !== "lost" || this.all) return marks[kind];
    if (this.lost?.end !== end) {
      this.lost = { end, marks: marks.lost.filter(at => !isQuiet(messages.byEvent.get(at))) };
    }
    return this.lost.marks;
  }

  jumpsMarkup() {
    return kJumps
      .map(([kind, one, many]) => {
        const marks = this.marksOf(kind);
        if (!marks) return "";
        const isNone = marks.length === 0;
        if (isNone && this.runs.length > 1) return ""; // there is no room
        if (isNone) return tag("span", { class: "jump none" }, "no " + many);
        const passed = marks.filter(mark => mark <= this.position).length;
        const button = (step, name, text, isPossible) => {
          const title = `${name} ${one}`;
          const attributes = { "data-jump": kind, "data-step": step, title, "aria-label": title };
          return tag("button", { ...attributes, disabled: !isPossible && "" }, text);
        };
        return tag(
          "span",
          { class: "jump " + kind },
          button(-1, "Previous", "‹", marks[0] < this.position),
          `${many} ${passed}/${marks.length}`,
          button(1, "Next", "›", passed < marks.length),
        );
      })
      .join("");
  }
}
