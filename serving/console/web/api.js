// Calls the worker. The login is kept for this tab only and sent explicitly, so other sites cannot make use of it.

const LOGIN_KEY = "tiderace-login";
const TIMEOUT_MS = 10_000;
const HISTORY_MS = 15 * 60_000;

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

/** @type {{ nodes: PlanNode[] }} */
let plan = { nodes: [] };
let plannedMs = NaN;
/** @type {Map<number | null, Point[]>} */
const histories = new Map();

/** @returns {Promise<Model>} */
export async function loadModel() {
  /** @type {Status} */
  const status = await call("status");
  if (status.planned_ms !== plannedMs) {
    plan = await call("plan");
    plannedMs = status.planned_ms;
    histories.clear();
  }
  return { ...status, nodes: status.job.nodes.map((live, id) => ({ ...plan.nodes[id], ...live, id })) };
}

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
