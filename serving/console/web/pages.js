// The pages for workers, watermarks, checkpoints, errors and the SQL.

import { html, svg } from "./dom.js";
import { NONE, bytes, count, duration, rate, timestamp } from "./format.js";
import { badge, card, empty, meter, nodeLink, table, tile, warnings } from "./widgets.js";

/** @type {(model: Model, worker: JobWorker, index: number) => Element} */
function workerCard(model, { is_reporting: isReporting, raft, waiting_for: waitingFor }, index) {
  const sources = model.nodes.filter((node) => node.inputs.length === 0);
  const cores = model.job.cores.map((core, at) => ({ ...core, read: sources.reduce((sum, node) => sum + node.cores[at].rate_in, 0) }));
  const note = html("span", "",
    !isReporting && badge("bad", "Not reporting"),
    raft && badge(raft.role === "leader" ? "good" : "", `Raft ${raft.role}`),
    raft && ` term ${raft.term}, log index ${count(raft.commit_index)}`);
  return card(`Worker ${index}`, note,
    waitingFor !== null && html("p", "banner warn", `Waiting for ${waitingFor}.`),
    table(cores.filter((core) => core.worker === index), [
      ["Core", (core) => String(core.id)],
      ["Busy", (core) => meter("busy", core.busy), "number"],
      ["Rows read", (core) => rate(core.read), "number"],
      ["State in memory", (core) => `${bytes(core.state_bytes)} of ${bytes(core.budget_bytes)}`, "number"],
    ]));
}

/** @param {Model} model */
export const workers = (model) => [html("div", "workers", ...model.job.workers.map((worker, at) => workerCard(model, worker, at)))];

/** @param {Model} model */
export function watermarks(model) {
  const nodes = model.nodes.filter((node) => node.held_by !== null || node.watermark_ms !== null || node.late_rows > 0);
  if (nodes.length === 0) return [empty("No watermarks", "No table with a WATERMARK clause is delivering rows.")];
  return [...warnings(model), card("Watermarks", "A node's watermark follows the slowest split upstream of it.", table(nodes, [
    ["Node", nodeLink],
    ["Watermark (UTC)", (node) => (node.watermark_ms === null && !node.ended ? "none yet" : timestamp(node.watermark_ms))],
    ["Lag", (node) => duration(node.lag_ms), "number"],
    ["Late rows", (node) => count(node.late_rows), "number"],
    ["Held by", ({ held_by: holder }) => (holder ? nodeLink(model.nodes[holder.source]) : NONE)],
    ["Split", ({ held_by: holder }) => holder?.split ?? NONE, "text"],
    ["Core", ({ held_by: holder }) => String(holder?.core ?? NONE), "number"],
  ]))];
}

/** @param {number} us */
const micros = (us) => duration(us / 1000);

/** @type {(list: Checkpoint[], longest: number) => Element} */
function durationChart(list, longest) {
  /** @type {(tone: string, at: number, us: number) => Element} */
  const column = (tone, at, us) => svg("rect", { class: tone, x: at + 0.1, width: 0.8, y: 1 - us / longest, height: us / longest });
  const columns = [...list].reverse().map((one, at) => svg("g", "",
    svg("title", "", `Checkpoint ${one.version}: ${micros(one.total_us)}, ${bytes(one.bytes)}`),
    column("waiting", at, one.total_us),
    column("busy", at, one.write_us)));
  return svg("svg", { class: "columns", viewBox: `0 0 ${Math.max(list.length, 40)} 1`, preserveAspectRatio: "none" }, ...columns);
}

/** @param {Model} model */
export function checkpoints({ checkpoints: list, total }) {
  if (list === null) return [empty("Checkpoints are off", "Set 'checkpoint.directory', or spec.storage on Kubernetes.")];
  if (list.length === 0) return [empty("No checkpoint yet", "Completed checkpoints will be listed here.")];
  const times = list.map((one) => one.total_us).sort((a, b) => b - a);
  const legend = html("span", "", html("span", "key busy", "Write"), html("span", "key waiting", "Commit"));
  return [
    html("div", "tiles",
      tile("Last checkpoint", `${duration(Math.max(total.time_ms - list[0].time_ms, 0))} ago`),
      tile("Last size written", bytes(list[0].bytes)),
      tile("Median duration", micros(times[times.length >> 1])),
      tile("Longest duration", micros(times[0]))),
    card("Duration", legend, durationChart(list, Math.max(times[0], 1))),
    card("History", "The last 100. Rows keep flowing except during the pause.", table(list, [
      ["Checkpoint", (one) => String(one.version)],
      ["Time (UTC)", (one) => timestamp(one.time_ms)],
      ["Written", (one) => bytes(one.bytes), "number"],
      ["Longest pause", (one) => micros(one.pause_us), "number"],
      ["Write", (one) => micros(one.write_us), "number"],
      ["Commit", (one) => micros(one.total_us - one.write_us), "number"],
      ["Total", (one) => micros(one.total_us), "number"],
    ])),
  ];
}

/**
 * A node's link, with what it computes.
 * @type {(model: Model, name: string) => Child}
 */
function describeNode({ nodes }, name) {
  const node = nodes.find((other) => other.name === name);
  if (!node) return name;
  return html("div", "", nodeLink(node), html("div", "muted", node.details.join("; ")));
}

/** @param {Model} model */
export function errors(model) {
  if (model.errors.length === 0) return [empty("No errors", "Failures and rejected rows will be listed here.")];
  return [card("Errors", "Failures and rejected rows, by node and code.", table(model.errors, [
    ["Code", (error) => badge(error.node === null ? "bad" : "warn", error.code)],
    ["Node", (error) => (error.node === null ? html("span", "muted", "Whole job") : describeNode(model, error.node)), "text"],
    ["Last message", (error) => html("div", "", error.message, html("div", "muted", error.hint ?? null)), "text"],
    ["Count", (error) => count(error.count), "number"],
    ["First (UTC)", (error) => timestamp(error.first_ms)],
    ["Last (UTC)", (error) => timestamp(error.last_ms)],
  ]))];
}

/** @param {string | null} text */
export const sql = (text) => [text !== null && card("SQL", "Comments, and the values of settings and options, are left out.", html("pre", "sql", text))];
