// main.js - starts a replay if the page contains recorded events, else it shows the running cluster.
"use strict";

// A live page explains for so long what has happened. Then it describes the leader.
const kNewsMs = 20000;

const kGroupNames = ["the system group (members)", "the data group (keys)"];

const groupName = (id, hasShards) =>
  id >= kFirstShard ? `shard ${id}` : id === 1 && hasShards ? "the group with the users" : kGroupNames[id];

// The group that the story is about.
const storyGroup = run => (run.hasShards ? kFirstShard : 1);

const textOf = id => document.getElementById(id)?.textContent ?? "";
const aboutOf = id => JSON.parse(textOf(id) || "{}");

const kReadWhilePlaying = new Set(["pre_candidate", "request", "reply", "committed", "lost"]);
const isWorthReading = event =>
  isDecisive(event) || (kReadWhilePlaying.has(event.kind) && !isQuiet(event));

class Page {
  constructor(runs) {
    this.runs = runs;
    this.picked = null; // {run, key}
    this.details = document.getElementById("details");
    const parent = document.getElementById("runs");
    parent.className = runs.length > 1 ? "two" : "";
    for (const run of runs) {
      if (run.group !== runs[0].group) run.useGroup(runs[0].group); // so that they can be compared
      run.span = runs[0].span; // the same times in all diagrams
      run.mount(parent);
      run.redraw = () => this.draw();
    }
    this.player = new Player(document.getElementById("player"), runs, calmly => this.draw(calmly));
    this.showTitle();
    this.showGroups();
    watchPointer(() => this.draw());
    document.addEventListener("click", event => this.click(event));
    document.addEventListener("keydown", event => this.key(event));
  }

  showTitle() {
    const { title, command } = this.runs[0].about;
    if (!title) return;
    document.title = `${title} - Seshat`;
    document.getElementById("subtitle").innerHTML =
      this.runs.length > 1
        ? this.compare()
        : escaped(title) + (command ? `, recorded by <code>${escaped(command)}</code>` : "");
  }

  // Where two runs part, as a mark to jump to.
  compare() {
    const [one, other] = this.runs.map(run => run.model);
    const same = (a, b) =>
      b && a.time === b.time && a.node === b.node && a.kind === b.kind && a.id === b.id;
    const first = one.events.findIndex((event, i) => !same(event, other.events[i]));
    one.marks.difference = first < 0 ? [] : [first];
    if (first < 0) return "These two runs are equal.";
    return one.at(first).at === one.startTime
      ? "These two runs differ from the start."
      : `These two runs are equal up to ${moment(one.at(first).at)}.`;
  }

  // A cluster has a group for its members, and one for the data, or one for each shard.
  showGroups() {
    const { groups, group, hasShards } = this.runs[0];
    const option = id => tag("option", { value: id }, groupName(id, hasShards));
    const choice = tag("label", {}, "Show ", tag("select", {}, groups.map(option)));
    show(document.getElementById("tools"), groups.length < 2 ? "" : choice);
    const select = document.querySelector("#tools select");
    if (!select) return;
    select.value = group;
    select.onchange = () => this.useGroup(Number(select.value));
  }

  useGroup(group) {
    for (const run of this.runs) run.useGroup(group);
    this.picked = null;
    if (this.player.following) this.player.now();
    else this.player.seek(this.player.time);
  }

  // A live page has two views: the story, and all details. #dense opens the second one.
  tellStory(isStory) {
    this.runs[0].isStory = isStory;
    document.body.classList.toggle("story", isStory);
    document.getElementById("view").textContent = isStory ? "Show all details" : "Show the story";
    history.replaceState(null, "", isStory ? location.pathname : "#dense");
    if (!isStory) return this.draw();
    if (this.runs[0].group !== storyGroup(this.runs[0])) this.useGroup(storyGroup(this.runs[0]));
    this.picked = null;
    this.player.follow();
  }

  runOf(element) {
    const id = element.closest(".run")?.dataset.run;
    return this.runs.find(run => String(run.id) === id) ?? this.picked?.run ?? this.runs[0];
  }

  click(event) {
    const target = event.target.closest(
      "[data-pick], [data-go], [data-close], [data-copy], [data-zoom], [data-press]",
    );
    if (!target) return;
    const run = this.runOf(target);
    const { pick: key, go, zoom, close, copy, press } = target.dataset;
    if (press) {
      this.player.follow();
      return this.live.press(press);
    }
    if (run.isStory) this.tellStory(false); // explanations are a part of the details
    if (key) this.pick(run, key);
    if (go) this.goTo(run, Number(go));
    if (zoom) for (const one of this.runs) one.span *= Number(zoom);
    if (close !== undefined) this.unpick();
    if (copy !== undefined)
      navigator.clipboard?.writeText(target.previousElementSibling.textContent).then(() => {
        target.textContent = "Copied";
      });
    this.draw();
    if (!target.isConnected && !document.activeElement?.dataset.pick)
      this.details.focus({ preventScroll: true });
  }

  goTo(run, position) {
    this.picked = null;
    this.player.stop();
    if (this.player.run === run) this.player.go(position);
    else this.player.seek(run.model.at(position).at);
  }

  // The focus goes back to what was explained.
  unpick() {
    const { run, key } = this.picked ?? {};
    this.picked = null;
    run?.element.querySelector(`[data-pick="${key}"]`)?.focus({ preventScroll: true });
  }

  // A replay stops, so that one can read. A live page goes on.
  pick(run, key) {
    this.picked = { run, key };
    if (!this.player.following) this.player.stop();
    this.details.scrollIntoView({ block: "nearest" });
  }

  key(event) {
    if (
      event.ctrlKey ||
      event.metaKey ||
      event.altKey ||
      /^(INPUT|SELECT|TEXTAREA)$/.test(event.target.tagName)
    )
      return;
    const target = event.target.closest("[data-pick]");
    const isButton = event.target.tagName === "BUTTON"; // which the browser presses itself
    if (target && !isButton && (event.key === "Enter" || event.key === " ")) {
      event.preventDefault();
      target.dispatchEvent(new MouseEvent("click", { bubbles: true }));
    } else if (target && movePick(event)) event.preventDefault();
    else if (this.runs[0].isStory) return;
    else if (event.key === "Escape") {
      this.unpick();
      this.draw();
    } else if (event.key === " " && !isButton) {
      event.preventDefault();
      this.player.act("play");
    } else if (event.target.closest("pre, .scroll"))
      return; // arrow keys scroll there
    else if (event.key === "ArrowRight") this.player.act("next");
    else if (event.key === "ArrowLeft") this.player.act("previous");
  }

  positionIn(run) {
    const { player } = this;
    return run === player.run
      ? Math.max(player.position, run.model.first)
      : run.model.positionAt(player.time);
  }

  // calmly: see Run.draw().
  draw(calmly = false) {
    if (!this.player) return;
    for (const run of this.runs) {
      const picked = this.picked?.run === run ? this.picked.key : null;
      run.draw(run.view(this.positionIn(run), this.player.time, picked, this.player.all), calmly);
    }
    if (calmly) return;
    this.player.draw();
    if (!this.runs[0].isStory) this.explain();
  }

  // What was picked, else the current step. While it plays, only some steps, so that they can be read.
  explain() {
    const { player, picked } = this;
    const run = picked?.run ?? player.run;
    const at = this.positionIn(run);
    const view = run.view(at, player.time, picked?.key, player.all);
    const key = picked?.key ?? this.currentKey(run, at, view.state);
    // Only nodes and log entries change with time; everything else only with new events.
    const version = "nl".includes(key[0]) ? player.time : run.model.end;
    const explained = [run.id, run.group, key, picked?.key, version].join();
    if (this.explained === explained) return;
    this.explained = explained;
    show(this.details, detailsMarkup(run, key, view));
    // Screen readers say what each step does, but stay silent while it plays.
    const title = this.details.querySelector("h2").textContent;
    if (!player.playing) show(document.getElementById("said"), escaped(title));
  }

  currentKey(run, at, state) {
    const { player } = this;
    const isTelling = event => player.all || !isQuiet(event);
    if (!player.playing && !player.following)
      return (
        "e:" + (player.isExact && run === player.run ? at : lastEvent(run.model, at, isTelling))
      );
    if (player.playing) return "e:" + lastEvent(run.model, at, isWorthReading);
    const news = this.newsOf(run.model, at);
    const isOld = player.time - (run.model.at(news)?.at ?? 0) > kNewsMs;
    const leader = isOld && leaderIn(state);
    return leader ? "n:" + leader : "e:" + news;
  }

  // The last decisive event. A new leader is better news than the loss of the old one, or a vote.
  newsOf(model, position) {
    const isPast = mark => mark <= position;
    const news = model.marks.decisive.findLast(isPast) ?? -1;
    const elected = model.marks.election.findLast(isPast) ?? -1;
    if (elected < 0 || !/unreachable|vote_given/.test(model.at(news).kind)) return news;
    return model.at(news).at - model.at(elected).at < 3000 ? elected : news;
  }

  // #step=812, #election, #lost, #fault or #violation opens a replay there. Otherwise it begins just
  // before the first election.
  startReplay() {
    const [kind, step] = location.hash.slice(1).split("=");
    const { model, pace } = this.runs[0];
    const position = kind === "step" ? Number(step) : this.player.marksOf(kind)?.[0];
    if (position !== undefined) return this.player.go(position);
    const elected = model.marks.election[0] ?? -1;
    const asks = event => event.kind === "pre_candidate" && event.node === model.at(elected).node;
    const begin = model.at(lastEvent(model, elected, asks)) ?? model.at(elected);
    this.player.seek((begin?.at ?? model.startTime) - 4 * pace);
  }

  // The cluster is drawn 20 times a second, everything else 4 times. Nothing is drawn in a hidden window.
  startLive() {
    const [run] = this.runs;
    const live = (this.live = new Live(run));
    const view = document.getElementById("view");
    view.hidden = false;
    view.onclick = () => this.tellStory(!run.isStory);
    this.tellStory(location.hash !== "#dense");
    let drawn = 0;
    let complete = 0;
    const frame = now => {
      requestAnimationFrame(frame);
      if (now - drawn < 50) return;
      drawn = now;
      const calmly = now - complete < 250;
      if (!calmly) {
        complete = now;
        if (run.hasShards && !document.body.classList.contains("sharded")) {
          document.body.classList.add("sharded");
          run.groups = [...new Set([...run.groups, run.group, kFirstShard])].sort((a, b) => a - b);
          this.useGroup(kFirstShard);
        } else if (!run.hasShards && document.body.classList.contains("sharded")) {
          document.body.classList.remove("sharded");
          this.useGroup(1);
        }
        this.showGroups();
        document.getElementById("subtitle").textContent = live.status();
      }
      if (this.player.following) this.player.now(calmly);
    };
    requestAnimationFrame(frame);
  }
}

// For the browser's console, and for tests.
let page;

function start() {
  const recorded = ["", "-2"]
    .map(suffix => [aboutOf("about" + suffix), parseEvents(textOf("events" + suffix))])
    .filter(([, events]) => events.length > 0);
  if (recorded.length > 0) {
    page = new Page(recorded.map(([about, events], i) => new Run(i + 1, about, events)));
    return page.startReplay();
  }
  if (location.protocol.startsWith("http")) {
    page = new Page([new Run(1, {}, [])]);
    return page.startLive();
  }
  document.getElementById("subtitle").textContent =
    "This file contains no recorded events. `make sim-show` writes it with a simulated run.";
}

document.addEventListener("DOMContentLoaded", start);
