// The list of views and the query box.

import { messageOf, query } from "./api.js";
import { byId, field, html, update } from "./dom.js";
import { NONE, bytes, count, counted, duration } from "./format.js";
import { badge, card, empty, table } from "./widgets.js";

/** @type {QueryResult | string | null} The views, or why they cannot be listed. */
let listing = null;
let running = new AbortController();

export async function loadViews() {
  listing = await query("SELECT name, state, rows, bytes, age_ms FROM tiderace.views ORDER BY name").catch(messageOf);
}

/**
 * The sources upstream of a view that wait for their servers. The view is served meanwhile, without their rows.
 * @type {(model: Model, view: string | null) => JobNode[]}
 */
function waitingSources({ nodes }, view) {
  const reached = new Set(nodes.filter((node) => node.kind === "Materialize" && node.title === view));
  for (const node of reached) for (const { from } of node.inputs) reached.add(nodes[from]);
  return [...reached].filter((node) => node.inputs.length === 0 && node.waiting_for !== null);
}

/** @type {(model: Model, view: string | null, state: string | null) => Element} */
function viewState(model, view, state) {
  const notes = waitingSources(model, view).map((source) => html("div", "muted", `${source.title} is waiting for ${source.waiting_for}`));
  return html("div", "", badge(state === "served" && notes.length === 0 ? "good" : "warn", state ?? NONE), ...notes);
}

/** @type {(model: Model) => Child[]} */
export function views(model) {
  if (listing === null) return [];
  if (typeof listing === "string") return [html("p", "banner warn", listing)];
  if (listing.rows.length === 0) return [empty("No views", "The job has no materialized view that your role may select from.")];
  return [card("Views", "Click a view to see its rows.", table(listing.rows, [
    ["View", ([name]) => html("button", { class: "link", "data-view": name ?? "" }, name)],
    ["State", ([name, state]) => viewState(model, name, state), "text"],
    ["Rows", (row) => count(Number(row[2])), "number"],
    ["Size", (row) => bytes(Number(row[3])), "number"],
    ["Age", (row) => duration(row[4] === null ? null : Number(row[4])), "number"],
  ]))];
}

/** @param {QueryResult} result */
const resultTable = ({ columns, rows }) => table(rows, columns.map((column, at) =>
  [column.name, (row) => row[at] ?? html("i", "muted", "NULL"), column.is_numeric ? "number" : "text"]));

/** @type {(status: string, result: Child, isRunning?: boolean) => void} */
function show(status, result, isRunning = false) {
  byId("query-status").textContent = status;
  byId("cancel").hidden = !isRunning;
  update(byId("result"), [result]);
}

async function run() {
  running.abort();
  running = new AbortController();
  const [signal, began] = [running.signal, performance.now()];
  show("Running…", null, true);
  try {
    const result = await query(field("sql").value, signal);
    const rest = result.is_truncated ? " The rest was cut off: use a PostgreSQL client for large results." : "";
    show(`${counted(result.rows.length, "row")} in ${duration(performance.now() - began)}.${rest}`, resultTable(result));
  } catch (error) {
    if (!signal.aborted) show("", html("p", "banner bad", messageOf(error)));
  }
}

/** @param {string} view */
export function preview(view) {
  field("sql").value = `SELECT * FROM "${view.replaceAll('"', '""')}" LIMIT 100`;
  void run();
}

/** Removes what the last role has read. */
export function clearViews() {
  running.abort();
  listing = null;
  show("Ctrl+Enter runs the query.", null);
}

byId("query").onsubmit = (event) => {
  event.preventDefault();
  void run();
};
byId("sql").onkeydown = (event) => {
  if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) byId("run").click();
};
byId("cancel").onclick = () => {
  running.abort();
  show("Cancelled.", null);
};
