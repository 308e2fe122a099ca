// markup.js - small helpers that make text, and put it into the page.
//
// Every view is a function from a state to text. show() replaces only what has changed, and keeps the
// keyboard's focus. What can be explained has data-pick: a click, or Enter, explains it.
"use strict";

const kEscapes = { "&": "&amp;", "<": "&lt;", ">": "&gt;", '"': "&quot;" };
const escaped = text => String(text).replace(/[&<>"]/g, c => kEscapes[c]);

// The colour of a term: neighbours differ as much as possible. Term 0, before the first election, has none.
const hue = term => `--h:${Math.round((term * 137.5 + 85) % 360)}${term ? "" : ";--term-c:0"}`;

// tag("g", { class: ["node", isPicked && "picked"], id: 1 }, "...") ──> <g class="node" id="1">...</g>
// The content is markup; text in it has to be escaped().
function tag(name, attributes, ...content) {
  let text = "<" + name;
  for (const [key, value] of Object.entries(attributes)) {
    if (value === undefined || value === false) continue;
    text += ` ${key}="${escaped(Array.isArray(value) ? value.filter(Boolean).join(" ") : value)}"`;
  }
  return `${text}>${content.flat().join("")}</${name}>`;
}

const path = (d, attributes) => tag("path", { d, ...attributes });
const label = (x, y, text, attributes) => tag("text", { x, y, ...attributes }, escaped(text));
const short = value => Number(value.toFixed(1)); // of a coordinate

// Attributes of what can be explained: pick("n:2", "Node 2, leader").
const pick = (key, name) => ({
  "data-pick": key,
  role: "button",
  tabindex: -1,
  "aria-label": name,
});

const numbers = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });
const number = value => numbers.format(value);

// A moment of a replay is the time since its start; a moment of a live page is the time of day.
// step: moments are this far apart.
function moment(at, step = 1) {
  if (at < 1e11)
    return at < 10000 ? `${+at.toFixed(1)} ms` : `${+(at / 1000).toFixed(step < 10 ? 3 : 2)} s`;
  return (
    new Date(at).toLocaleTimeString("en-GB") +
    (step >= 1000 ? "" : "." + String(Math.floor(at % 1000)).padStart(3, "0"))
  );
}

// The element on which the mouse button is down. A browser drops the click if it is replaced.
let heldElement = null;

// redraw: draws what show() has left out. It runs after the click.
function watchPointer(redraw) {
  const hold = ({ target, button }) => (heldElement = button === 0 ? target : null);
  addEventListener("pointerdown", hold, true);
  const release = () => {
    heldElement = null;
    setTimeout(redraw);
  };
  for (const end of ["pointerup", "pointercancel", "contextmenu"])
    addEventListener(end, release, true);
}

// Puts markup into an element, unless it is there already, or somebody is clicking in it.
function show(element, markup) {
  if (element.shown === markup || element.contains(heldElement)) return;
  element.shown = markup;
  const focused = element.contains(document.activeElement)
    ? document.activeElement.dataset.pick
    : undefined;
  element.innerHTML = markup;
  const picks = [...element.querySelectorAll("[data-pick]")];
  const again = focused && picks.find(item => item.dataset.pick === focused);
  const first = again || picks.find(item => item.dataset.pick === element.entry) || picks[0];
  if (first) first.tabIndex = 0; // one stop for the Tab key; arrow keys go on from there
  if (again) again.focus({ preventScroll: true });
}

// Arrow keys move between the things of one picture; Enter explains them.
function movePick(event) {
  const current = event.target.closest("[data-pick]");
  const step = { ArrowRight: 1, ArrowDown: 1, ArrowLeft: -1, ArrowUp: -1 }[event.key];
  if (!current || !step) return false;
  const group = current.closest("[data-picks]");
  const picks = [...group.querySelectorAll("[data-pick]")];
  const next = picks[picks.indexOf(current) + step];
  if (next) {
    current.tabIndex = -1;
    next.tabIndex = 0;
    group.entry = next.dataset.pick;
    next.focus();
  }
  return true;
}
