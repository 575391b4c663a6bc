// The readers, subscribers and running queries of the job's SQL port.

import { messageOf, query } from "./api.js";
import { html } from "./dom.js";
import { duration } from "./format.js";
import { card, empty, table } from "./widgets.js";

/** @type {[kind: string, title: string, note: string, subject: string | null][]} */
const GROUPS = [
  ["reader", "Readers", "Each copies the views, and has clients of its own.", null],
  ["subscription", "Subscribers", "Other jobs that read a view are among them.", "View"],
  ["query", "Running queries", "Constants are left out.", "Query"],
];

/** @type {QueryResult | string | null} The clients, or why they cannot be listed. */
let listing = null;

export async function loadClients() {
  listing = await query("SHOW CLIENTS").catch(messageOf);
}

/** Removes what the last role has read. */
export function clearClients() {
  listing = null;
}

/** @returns {Child[]} */
export function clients() {
  if (listing === null) return [];
  if (typeof listing === "string") return [html("p", "banner warn", listing)];
  const { rows } = listing;
  if (rows.length === 0) return [empty("No clients at work", "Readers, subscribers and running queries will be listed here.")];

  return GROUPS.map(([kind, title, note, subject]) => {
    const own = rows.filter((row) => row[0] === kind);
    /** @type {[Child, (row: (string | null)[]) => Child, string?][]} */
    const columns = [["Role", (row) => row[1]], ["Duration", (row) => duration(Number(row[3])), "number"]];
    if (subject !== null) columns.splice(1, 0, [subject, (row) => row[2], "text"]);
    return own.length > 0 && card(title, note, table(own, columns));
  });
}
