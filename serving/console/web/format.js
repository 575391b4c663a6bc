// Numbers, sizes and times as text.

export const NONE = "–";
const COMPACT = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const PLAIN = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });
const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB"];
/** @type {[string, number][]} */
const TIME_UNITS = [["d", 86_400_000], ["h", 3_600_000], ["min", 60_000], ["s", 1000]];

/** @param {number} value */
export const count = (value) => PLAIN.format(value < 100 ? value : Math.round(value));

/** @type {(value: number, noun: string) => string} */
export const counted = (value, noun) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;

/** @param {number} perSecond */
export const rate = (perSecond) => `${perSecond < 10 ? count(perSecond) : COMPACT.format(perSecond)}/s`;

/** @param {number} share */
export const percent = (share) => `${Math.round(share * 100)} %`;

/** @param {number | null} ratio */
export const skew = (ratio) => (ratio === null ? NONE : `${ratio.toFixed(1)}×`);

/** @param {number} size */
export function bytes(size) {
  const power = Math.min(Math.floor(Math.log2(Math.max(size, 1)) / 10), BYTE_UNITS.length - 1);
  return `${count(size / 1024 ** power)} ${BYTE_UNITS[power]}`;
}

/** @param {number | null} ms */
export function duration(ms) {
  if (ms === null) return NONE;
  const [unit, size] = TIME_UNITS.find(([, size]) => Math.abs(ms) >= size) ?? ["ms", 1];
  return `${count(ms / size)} ${unit}`;
}

/** @param {number | null} ms Unix time, which is shown in UTC. */
export function timestamp(ms) {
  const date = new Date(ms ?? NaN);
  return Number.isNaN(date.getTime()) ? NONE : date.toISOString().replace("T", " ").slice(0, -5);
}
