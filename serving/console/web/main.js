// Signs in, polls the worker, and draws the page that the address names: #graph, #graph/NODE, #workers and so on.

import { ApiError, clearLogin, currentLogin, historyOf, loadHistory, loadModel, loadSql, messageOf, setLogin } from "./api.js";
import { clearClients, clients, loadClients } from "./clients.js";
import { byId, field, html, update } from "./dom.js";
import { counted, duration } from "./format.js";
import { drawGraph, revealNode } from "./graph.js";
import { inspector, nodeTable, summary } from "./overview.js";
import { checkpoints, errors, sql, watermarks, workers } from "./pages.js";
import { clearViews, loadViews, preview, views } from "./views.js";
import { badge } from "./widgets.js";

const POLL_MS = 1000;
/** A failure explains a lost connection if it is at most this much older. */
const FAILURE_MS = 10_000;
const STATES = {
  running: ["good", "Running"],
  limited: ["good", "Running"],
  waiting: ["warn", "Waiting"],
  finished: ["", "Finished"],
};

/** @type {Model | null} */
let model = null;
/** @type {string | null} */
let sqlText = null;
let order = "id";
let lastAnswerMs = 0;
/** Ends the pause between two polls. */
let wake = () => {};

/** @type {Record<string, (model: Model) => Child[]>} */
const PAGES = { graph: (model) => nodeTable(model, order), sql: () => sql(sqlText), workers, watermarks, checkpoints, errors, views, clients };

function route() {
  const [page, id] = location.hash.slice(1).split("/");
  const named = model?.nodes[parseInt(id)];
  return { page: Object.hasOwn(PAGES, page) ? page : "graph", named, node: named ?? model?.nodes[model.diagnosis.node ?? 0] };
}

/** @type {(model: Model, page: string) => void} */
function drawHeader({ name, job, diagnosis, errors }, page) {
  const [tone, state] = byId("offline").hidden ? STATES[diagnosis.health] : ["bad", "Disconnected"];
  const facts = [counted(job.workers.length, "worker"), counted(job.cores.length, "core"), `up ${duration(job.uptime_ms)}`];
  document.title = `${name} · Tiderace`;
  update(byId("heading"), [html("h1", "", name), badge(tone, state), html("span", "muted", facts.join(" · "))]);
  update(byId("tabs"), Object.keys(PAGES).map((tab) => html("a", { href: `#${tab}`, "aria-current": tab === page && "page" },
    tab === "sql" ? "SQL" : tab, tab === "errors" && errors.length > 0 && badge("bad", String(errors.length)))));
}

function draw() {
  byId("login").hidden = currentLogin() !== null;
  for (const id of ["app", "heading", "tabs", "sign-out"]) byId(id).hidden = model === null;
  if (model === null) return;
  const { page, node } = route();
  drawHeader(model, page);
  byId("graph").hidden = page !== "graph" || !node;
  byId("query").hidden = page !== "views";
  update(byId("summary"), page === "graph" && byId("offline").hidden ? summary(model, historyOf(null)) : []);
  update(byId("page"), PAGES[page](model));
  if (page === "graph" && node) {
    drawGraph(model, node.id);
    update(byId("inspector"), inspector(model, node, historyOf(node.id)));
  }
}

function signOut(reason = "") {
  clearLogin();
  clearViews();
  clearClients();
  sqlText = null;
  model = null;
  byId("refusal").textContent = reason;
  byId("offline").hidden = true;
  draw();
}

/** The error that has just ended the job, if any. @param {Model} model */
const lastFailure = ({ errors }) => errors.find((error) => error.node === null && lastAnswerMs - error.last_ms < FAILURE_MS);

async function refresh() {
  const login = currentLogin();
  try {
    const loaded = await loadModel();
    if (login !== currentLogin()) return;
    model = loaded;
    lastAnswerMs = Date.now();
    const { page, node } = route();
    if (page === "graph") await Promise.all([loadHistory(null), node && loadHistory(node.id)]);
    if (page === "sql") sqlText = await loadSql();
    if (page === "views") await loadViews();
    if (page === "clients") await loadClients();
    byId("offline").hidden = true;
  } catch (error) {
    if (login !== currentLogin()) return;
    // Repeating a refused login would get this client throttled.
    if (error instanceof ApiError && [401, 403, 429].includes(error.status)) return signOut(error.message);
    const failure = error instanceof ApiError ? undefined : model && lastFailure(model);
    byId("offline").textContent = failure ? `The job has failed. ${failure.code}: ${failure.message}` : `${messageOf(error)} Retrying…`;
    byId("offline").hidden = false;
  }
  draw();
}

/** Takes the login out of the printed address, so that it is not copied or bookmarked. */
function takeLoginFromAddress() {
  const { user, password } = Object.fromEntries(new URLSearchParams(location.hash.slice(1)));
  if (user === undefined) return;
  field("user").value = user;
  if (password !== undefined) {
    signOut();
    setLogin(user, password);
  }
  history.replaceState(null, "", "#graph");
}

function navigate() {
  takeLoginFromAddress();
  draw();
  const { named } = route();
  if (named) revealNode(named.id);
  wake();
}

window.onhashchange = navigate;
document.onvisibilitychange = () => wake();
byId("sign-out").onclick = () => signOut();
byId("login").onsubmit = (event) => {
  event.preventDefault();
  setLogin(field("user").value, field("password").value);
  field("password").value = "";
  wake();
};
byId("app").onclick = ({ target }) => {
  if (!(target instanceof HTMLElement)) return;
  // A link to the node that is selected already causes no hashchange.
  if (target.closest("a")?.hash === location.hash) navigate();
  if (target.dataset.view) preview(target.dataset.view);
  if (target.dataset.order) {
    order = target.dataset.order;
    draw();
  }
};

async function poll() {
  for (;;) {
    const pause = new Promise((resolve) => {
      wake = () => resolve(null);
      setTimeout(wake, POLL_MS);
    });
    if (currentLogin() !== null && !document.hidden) await refresh().catch(reportError);
    await pause;
  }
}

navigate();
void poll();
