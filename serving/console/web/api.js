// Calls the worker. The login is kept for this tab only and sent explicitly, so other sites cannot make use of it.

const LOGIN_KEY = "tiderace-login";
const TIMEOUT_MS = 10_000;
const HISTORY_MS = 15 * 60_000;
/** A title names this many of a node's targets. */
const NAMED_TARGETS = 2;

export class ApiError extends Error {
  /**
   * @param {number} status
   * @param {Problem} problem
   */
  constructor(status, { code, message, hint }) {
    super(`${code}: ${message}${hint ? `\nHint: ${hint}` : ""}`);
    this.status = status;
  }
}

/** @param {unknown} error */
export const messageOf = (error) => (error instanceof ApiError ? error.message : "Cannot reach the job.");

/** @type {(user: string, password: string) => void} */
export function setLogin(user, password) {
  sessionStorage.setItem(LOGIN_KEY, btoa(String.fromCodePoint(...new TextEncoder().encode(`${user}:${password}`))));
}

export const clearLogin = () => sessionStorage.removeItem(LOGIN_KEY);
export const currentLogin = () => sessionStorage.getItem(LOGIN_KEY);

/** @type {<T>(path: string, options?: RequestInit) => Promise<T>} */
async function call(path, options) {
  const response = await fetch(`console/api/${path}`, {
    headers: { authorization: `Basic ${currentLogin()}`, "content-type": "application/json" },
    signal: AbortSignal.timeout(TIMEOUT_MS),
    ...options,
  });
  if (response.ok) return response.json();
  const isJson = response.headers.get("content-type") === "application/json";
  const problem = isJson ? await response.json() : { code: `HTTP ${response.status}`, message: await response.text() };
  throw new ApiError(response.status, problem);
}

/** @type {(sql: string, signal?: AbortSignal) => Promise<QueryResult>} */
export const query = (sql, signal) => call("query", { method: "POST", body: JSON.stringify({ sql }), ...(signal && { signal }) });

/** @type {(nodes: PlanNode[]) => NamedNode[]} */
function withTitles(nodes) {
  const own = nodes.map(({ kind, name, details }) => (kind === "Materialize" ? details[0].replace(/^view /, "") : kind === "Sink" ? name : null));
  const targets = own.map((name) => new Set(name === null ? [] : [name]));
  for (let id = nodes.length - 1; id >= 0; id--) {
    // A view's rows also reach the views on top of it, but people look for a step in the nearest one.
    const name = own[id];
    const passed = name === null ? targets[id] : [name];
    for (const { from } of nodes[id].inputs) for (const target of passed) targets[from].add(target);
  }

  return nodes.map((node, id) => {
    const names = [...targets[id]].reverse();
    const more = names.length > NAMED_TARGETS ? ` and ${names.length - NAMED_TARGETS} more` : "";
    const step = `${node.kind} for ${names.slice(0, NAMED_TARGETS).join(", ")}${more}`;
    return { ...node, targets: names, title: own[id] ?? (node.inputs.length === 0 || names.length === 0 ? node.name : step) };
  });
}

/** @type {NamedNode[]} */
let planned = [];
let plannedMs = NaN;
/** @type {Map<number | null, Point[]>} */
const histories = new Map();

/** @returns {Promise<Model>} */
export async function loadModel() {
  /** @type {Status} */
  const status = await call("status");
  if (status.planned_ms !== plannedMs) {
    /** @type {{ nodes: PlanNode[] }} */
    const plan = await call("plan");
    planned = withTitles(plan.nodes);
    plannedMs = status.planned_ms;
    histories.clear();
  }
  return { ...status, nodes: status.job.nodes.map((live, id) => ({ ...planned[id], ...live, id })) };
}

/** @type {() => Promise<string>} */
export const loadSql = () => call("sql");

/** @param {number | null} node Null for the whole job. */
export const historyOf = (node) => histories.get(node) ?? [];

/** @param {number | null} node */
export async function loadHistory(node) {
  const known = historyOf(node);
  /** @type {Point[]} */
  const added = await call(`history?after_ms=${known.at(-1)?.time_ms ?? 0}${node === null ? "" : `&node=${node}`}`);
  const oldestMs = (added.at(-1)?.time_ms ?? 0) - HISTORY_MS;
  histories.set(node, [...known, ...added].filter((point) => point.time_ms > oldestMs));
}
