// logs.js - the logs as strips, one below the other, so that equal indexes are in one column.
"use strict";

const kLog = { left: 62, right: 26, cell: 26, height: 24, row: 56, top: 36 };
const kScales = [1, 2, 5, 10, 20, 50, 100, 200, 500, 1000, 2000, 5000, 10000, 100000, 1000000];

// Which entries fit: the newest, and if possible also those that the slowest node lacks. If these are
// too many, one cell stands for several entries.
function logWindow({ nodes }, width) {
  const cells = Math.max(4, Math.floor((width - kLog.left - kLog.right) / kLog.cell));
  const last = Math.max(1, ...Object.values(nodes).map(node => node.last));
  const slowest = Math.min(
    last,
    ...Object.values(nodes)
      .filter(isUp)
      .map(node => node.committed),
  );
  const scale = kScales.find(size => last - slowest + 2 * size <= size * cells) ?? 1;
  const from = (Math.max(Math.ceil(last / scale), cells) - cells) * scale + 1;
  // Where an entry begins; null: outside.
  const column = index => {
    const cell = Math.floor((index - from) / scale);
    return cell < 0 || cell > cells ? null : kLog.left + cell * kLog.cell;
  };
  return { cells, scale, from, last, column };
}

function drawIndexes({ cells, scale, from, last }) {
  const every = scale > 1 || last > 999 ? 4 : last > 99 ? 2 : 1;
  const shown = Array.from({ length: cells }, (_, cell) => cell).filter(cell => cell % every === 0);
  return shown.map(cell =>
    label(kLog.left + (cell + 0.5) * kLog.cell, 12, from + cell * scale, { class: "index" }),
  );
}

// ---- Entries ------------------------------------------------------------------------------------

// How far an entry has come: the last of these that is true.
function stageOf(node, index) {
  if (index <= node.applied) return "applied";
  if (index <= node.committed) return "committed";
  return index <= node.durable ? "on disk" : "in memory";
}

function entryText(run, term, index) {
  const origin = run.model.at(run.model.origins.get(`${index}/${term}`) ?? -1);
  return origin?.type === "members" ? "±" : term || "";
}

function drawEntry(run, id, node, first, y, { scale, column }, picked) {
  const index = Math.min(first + scale - 1, node.last);
  const x = column(first);
  const term = termAt(node, index);
  const stage = stageOf(node, index);
  const isDone = stage === "applied" || stage === "committed";
  const key = `l:${id}:${index}`;
  return tag(
    "g",
    {
      class: [
        "entry",
        stage === "in memory" && "memory",
        !term && "unknown",
        picked === key && "picked",
      ],
      style: hue(term),
      ...pick(key, `Node ${id}, entry ${index}, term ${term || "unknown"}, ${stage}`),
    },
    tag("rect", { class: "term", x: x + 1, y, width: kLog.cell - 2, height: kLog.height, rx: 3 }),
    scale === 1 ? label(x + kLog.cell / 2, y + 16, entryText(run, term, index)) : "",
    isDone
      ? path(`M${x + 1} ${y + kLog.height + 4}h${kLog.cell - 2}`, { class: `rail ${stage}` })
      : "",
  );
}

// ---- Rows ---------------------------------------------------------------------------------------

// What the leader knows about a follower: its match index, and the next entry to send.
function drawProgress(leader, id, y, column) {
  const [, next, match] = leader.progress.find(([peer]) => peer === Number(id)) ?? [];
  if (next === undefined) return "";
  const mark = (x, name, before) =>
    label(before ? x - 3 : x + 3, y - 5, name, { class: before && "end" }) +
    path(`M${x} ${y - 13}v12`);
  const [matchAt, nextAt] = [match > 0 ? column(match + 1) : null, column(next)];
  return tag(
    "g",
    { class: "progress" },
    matchAt === null ? "" : mark(matchAt, "match", true),
    nextAt === null ? "" : mark(nextAt, "next", false),
  );
}

function drawLog(run, id, row, view, range, leader) {
  const node = view.state.nodes[id];
  const y = kLog.top + row * kLog.row;
  const role = isUp(node) ? node.role.replace("pre-", "") : "offline";
  const shelf = {
    class: "shelf",
    x: kLog.left,
    y,
    width: range.cells * kLog.cell,
    height: kLog.height,
    rx: 3,
  };
  const entries = [];
  for (let index = range.from; index <= node.last; index += range.scale) {
    entries.push(drawEntry(run, id, node, index, y, range, view.picked));
  }
  const behind = `ends at ${number(node.last)}, ${number(range.last - node.last)} behind`;
  return [
    label(0, y + 11, `node ${id}`, { class: "who" }),
    label(0, y + 24, role, { class: "what" }),
    tag("rect", shelf),
    ...entries,
    node.last > 0 && node.last < range.from
      ? label(kLog.left + 6, y + 16, behind, { class: "what" })
      : "",
    leader && leader !== node ? drawProgress(leader, id, y, range.column) : "",
  ];
}

function drawLogs(run, view, width) {
  const ids = Object.keys(view.state.nodes);
  const range = logWindow(view.state, width);
  const leader = view.state.nodes[leaderIn(view.state)];
  const height = kLog.top + ids.length * kLog.row - 12;
  return tag(
    "svg",
    { width, height, role: "group", "aria-label": "The logs" },
    drawIndexes(range),
    ids.flatMap((id, row) => drawLog(run, id, row, view, range, leader)),
  );
}
