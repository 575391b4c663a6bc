// What surrounds the graph: totals, the bottleneck, the selected node and the table of nodes.

import { html } from "./dom.js";
import { NONE, bytes, count, duration, percent, rate, skew } from "./format.js";
import { badge, card, chart, meter, nodeLink, table, tile, timeBar, warnings } from "./widgets.js";

const VERDICTS = {
  running: ["good", "No bottleneck"],
  limited: ["warn", "Back-pressure"],
  waiting: ["warn", "Waiting"],
  finished: ["", "Finished"],
};

/** @type {[string, keyof Point, (value: number) => string, number?][]} */
const CHARTS = [
  ["Rows in", "rate_in", rate],
  ["Rows out", "rate_out", rate],
  ["Busy", "busy", percent, 1],
  ["State", "state_bytes", bytes],
  ["Watermark lag", "lag_ms", duration],
  ["Back-pressure", "blocked", percent, 1],
];

/** @type {(charts: typeof CHARTS, now: Point, points: Point[]) => Element} */
const tiles = (charts, now, points) => html("div", "tiles", ...charts.map(([label, key, format, top]) =>
  tile(label, now[key] === null ? NONE : format(now[key]), chart(points, key, format, top))));

/** @type {(model: Model, points: Point[]) => Child[]} */
export function summary(model, points) {
  const { health, node, text } = model.diagnosis;
  const [tone, ...title] = node === null ? VERDICTS[health] : ["bad", "Bottleneck: ", nodeLink(model.nodes[node])];
  return [
    tiles(CHARTS.filter(([, key]) => key !== "blocked"), model.total, points),
    html("p", { id: "verdict", class: `banner ${tone}` }, html("strong", "", ...title), " ", text),
    ...warnings(model),
  ];
}

/** @type {(model: Model, node: JobNode, points: Point[]) => Child[]} */
export function inspector(model, node, points) {
  const facts = Object.entries({
    Rows: `${count(node.rows_in)} in, ${count(node.rows_out)} out`,
    Backlog: node.backlog === null ? null : count(node.backlog),
    Input: node.inputs.map(({ from, exchange }) => `${model.nodes[from].title}, ${exchange}`).join("\n"),
    Time: node.time,
    State: node.state && `${node.state}; ${node.bound}`,
  });
  const spanMs = model.total.time_ms - (points[0] ?? model.total).time_ms;
  return [
    html("h2", "", node.title, badge("", node.title === node.name ? node.kind : node.name)),
    html("pre", "", node.details.join("\n")),
    html("h3", "", `Last ${duration(Math.round(spanMs / 1000) * 1000)}`),
    tiles(CHARTS, { ...model.total, ...node }, points),
    table(node.cores.map((load, at) => ({ ...load, id: model.job.cores[at].id })), [
      ["Core", (core) => String(core.id)],
      ["Time", timeBar],
      ["Rows in", (core) => rate(core.rate_in), "number"],
      ["State", (core) => bytes(core.state_bytes), "number"],
    ]),
    html("dl", "", ...facts.flatMap(([name, value]) => (value ? [html("dt", "", name), html("dd", "", value)] : []))),
  ];
}

/** @type {(model: Model, order: string) => Child[]} */
export function nodeTable(model, order) {
  /** @type {[string, keyof JobNode, (node: JobNode) => Child][]} */
  const columns = [
    ["Node", "id", (node) => html("span", "", nodeLink(node), node.title !== node.name && html("span", "muted", ` ${node.name}`))],
    ["Rows in", "rate_in", (node) => rate(node.rate_in)],
    ["Rows out", "rate_out", (node) => rate(node.rate_out)],
    ["Total in", "rows_in", (node) => count(node.rows_in)],
    ["Busy", "busy", (node) => meter("busy", node.busy)],
    ["Waiting", "waiting", (node) => meter("waiting", node.waiting)],
    ["Back-pressure", "blocked", (node) => meter("blocked", node.blocked)],
    ["Skew", "skew", (node) => skew(node.skew)],
    ["State", "state_bytes", (node) => bytes(node.state_bytes)],
    ["Queued", "queued_bytes", (node) => bytes(node.queued_bytes)],
  ];
  const [, by] = columns.find(([, key]) => key === order) ?? columns[0];
  const nodes = by === "id" ? model.nodes : [...model.nodes].sort((a, b) => Number(b[by]) - Number(a[by]));
  const sortable = table(nodes, columns.map(([title, key, cell]) => {
    const button = html("button", { class: "plain", "data-order": key, "aria-pressed": String(key === by) }, title);
    return [button, cell, key === "id" ? "" : "number"];
  }));
  return [card("Nodes", "Averages over 5 s. Percentages are the highest of any core.", sortable)];
}
