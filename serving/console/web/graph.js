// The job's graph: a card for each node, over an SVG of the edges.

import { fit, reveal, scaleToFit } from "./camera.js";
import { byId, html, svg, update } from "./dom.js";
import { bytes, percent, rate, skew } from "./format.js";
import { STYLES, isCompact, layout } from "./layout.js";
import { timeBar } from "./widgets.js";

/** A card shows skew from this ratio, if the node does enough work for it to matter. */
const SKEW = { ratio: 1.5, busy: 0.1 };
const BLOCKED_SHARE = 0.5;
const CLEARLY_LARGER = 1.1;

/** @type {{ plannedMs: number, slots: HTMLElement[], edges: { from: number, to: number, path: Element }[] } | undefined} */
let drawn;

/** @param {Model} model */
function build({ nodes, planned_ms: plannedMs }) {
  const layouts = STYLES.map((style) => layout(nodes, style));
  const chosen = layouts.reduce((best, next) => (scaleToFit(next) > scaleToFit(best) * CLEARLY_LARGER ? next : best));
  const slots = chosen.boxes.map(([x, y, width, height]) => {
    const slot = html("div", "slot");
    Object.assign(slot.style, { left: `${x}px`, top: `${y}px`, width: `${width}px`, height: `${height}px` });
    return slot;
  });
  const edges = chosen.edges.map(({ from, to, exchange, path }) => {
    const attributes = { class: exchange === "local" ? "edge" : "edge shuffle", d: path, "marker-end": "url(#arrow)" };
    return { from, to, path: svg("path", attributes, svg("title", "", exchange)) };
  });
  const marker = { id: "arrow", markerWidth: 7, markerHeight: 8, refY: 4, orient: "auto", markerUnits: "userSpaceOnUse" };
  const arrow = svg("marker", marker, svg("path", { d: "M0 0 7 4 0 8z" }));
  byId("canvas").replaceChildren(svg("svg", "edges", arrow, ...edges.map(({ path }) => path)), ...slots);
  fit(chosen);
  return { plannedMs, slots, edges };
}

/** @param {JobNode} node */
function activity({ ended, busy, waiting, blocked }) {
  if (ended) return "ended";
  if (busy + 0.05 >= Math.max(waiting, blocked)) return `${percent(busy)} busy`;
  return waiting > blocked ? `${percent(waiting)} waiting` : `${percent(blocked)} blocked`;
}

/** @type {(node: JobNode, isBottleneck: boolean, isSelected: boolean) => Element} */
function nodeCard(node, isBottleneck, isSelected) {
  const attributes = {
    class: ["node", isBottleneck && "bottleneck", isCompact(node) && "compact"].filter(Boolean).join(" "),
    href: `#graph/${node.id}`,
    title: [node.title, ...node.details].join("\n"),
    draggable: "false",
    "data-kind": node.kind,
    "aria-current": isSelected && "true",
  };
  const isSkewed = (node.skew ?? 1) >= SKEW.ratio && node.busy >= SKEW.busy;
  const flags = [isBottleneck && "Bottleneck", isSkewed && `Skew ${skew(node.skew)}`].filter(Boolean).join(" · ");
  const state = node.state !== null && html("span", "muted", bytes(node.state_bytes));
  const isStep = node.title.startsWith(`${node.kind} for `);
  const [title, detail] = isStep ? [node.kind, node.title.slice(node.kind.length + 1)] : [node.title, node.kind === "Materialize" ? "view" : node.details[0] ?? node.kind];
  const lines = isCompact(node) ? [html("span", "line muted", rate(node.rate_in))] : [
    html("span", "line muted", html("span", "detail", detail), state),
    html("span", "line", html("strong", "", rate(node.rate_in)), html("span", "muted", activity(node))),
  ];
  return html("a", attributes, html("b", "name", title), ...lines, timeBar(node), flags !== "" && html("span", "flag", flags));
}

/** @type {(model: Model, selected: number) => void} */
export function drawGraph(model, selected) {
  if (drawn?.plannedMs !== model.planned_ms) drawn = build(model);
  drawn.slots.forEach((slot, id) => {
    update(slot, [nodeCard(model.nodes[id], id === model.diagnosis.node, id === selected)]);
    slot.style.setProperty("--letters", String(slot.querySelector(".name")?.textContent?.length ?? 1));
  });
  for (const { from, to, path } of drawn.edges) {
    const isCongested = to === model.diagnosis.node || model.nodes[to].blocked > BLOCKED_SHARE;
    path.classList.toggle("blocked", isCongested && model.nodes[from].blocked > BLOCKED_SHARE);
    path.classList.toggle("selected", from === selected || to === selected);
  }
}

/** @param {number} id */
export function revealNode(id) {
  if (drawn?.slots[id]) reveal(drawn.slots[id]);
}
