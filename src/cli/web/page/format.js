// Numbers, times and names as people read them.

/** The number of classes `user-N` in `style.css`. More users share their colours. */
const COLOURS = 8;

export const GIB = 2 ** 30;

/** Stands for a value that is not known. */
export const UNKNOWN = "–";

const NUMBER = new Intl.NumberFormat("en");
const TIME = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit" });
const DAY = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short" });

/** @type {Map<string, string>} */
const userClasses = new Map();

/** @param {string} user */
export function userClass(user) {
  const known = userClasses.get(user) ?? `user-${userClasses.size % COLOURS}`;
  userClasses.set(user, known);
  return known;
}

/** @param {number} value */
export function number(value) {
  return NUMBER.format(value);
}

/**
 * @param {number} value
 * @param {string} noun
 */
export function count(value, noun) {
  return `${number(value)} ${noun}${value === 1 ? "" : "s"}`;
}

/**
 * @param {number | null} value
 * @param {string} unit
 */
export function measure(value, unit) {
  return value === null ? UNKNOWN : `${Math.round(value)}${unit}`;
}

/** @param {number} bytes Memory, which is counted in GiB. */
export function gib(bytes) {
  const value = bytes / GIB;
  return String(value < 10 ? Number(value.toFixed(1)) : Math.round(value));
}

/** @param {number} bytes The memory of a process. */
export function memory(bytes) {
  return bytes < GIB ? `${Math.round(bytes / 2 ** 20)} MiB` : `${gib(bytes)} GiB`;
}

/** @param {number} bytes The size of a file, which is counted in powers of 1,000. */
export function size(bytes) {
  const power = Math.min(4, Math.floor(Math.log10(Math.max(bytes, 1)) / 3));
  return `${(bytes / 1000 ** power).toFixed(power && 1)} ${["B", "kB", "MB", "GB", "TB"][power]}`;
}

/** @param {number} seconds */
export function duration(seconds) {
  const all = Math.max(0, Math.round(seconds));
  if (all < 60) return `${all}s`;
  const minutes = Math.floor(all / 60);
  if (minutes < 60) return `${minutes}m`;
  const hours = Math.floor(minutes / 60);
  if (hours < 24) return minutes % 60 ? `${hours}h ${minutes % 60}m` : `${hours}h`;
  const days = Math.floor(hours / 24);
  return hours % 24 ? `${days}d ${hours % 24}h` : `${days}d`;
}

/**
 * The duration between two times, each as text or in milliseconds.
 * @param {string | number} from
 * @param {string | number} to
 */
export function between(from, to) {
  return duration((new Date(to).getTime() - new Date(from).getTime()) / 1000);
}

/** @param {string | number} time */
export function day(time) {
  return DAY.format(new Date(time));
}

/**
 * A local time, with its day unless that is the day of `now`.
 * @param {string | number} time
 * @param {number} now
 */
export function clock(time, now) {
  const date = new Date(time);
  const isToday = date.toDateString() === new Date(now).toDateString();
  return isToday ? TIME.format(date) : `${day(time)} ${TIME.format(date)}`;
}

/**
 * The name of a GPU's model without its maker. A simulated GPU is called so.
 * @param {{ model: string, uuid?: string }} gpu
 */
export function shortModel({ model, uuid }) {
  const name = model.replace(/^(NVIDIA |AMD )?(GeForce |Instinct |Tesla )?/, "");
  return uuid?.startsWith("GPU-sim-") ? `simulated ${name}` : name;
}

/**
 * Whether each word of a filter is a part of one of these texts. Ignores case.
 * @param {string} filter
 * @param {string[]} texts
 */
export function matches(filter, texts) {
  const all = texts.join("\n").toLowerCase();
  return filter
    .toLowerCase()
    .split(/\s+/)
    .every((word) => all.includes(word));
}

/** @param {string} word Is quoted if a shell would interpret it. */
export function quoted(word) {
  return /^[\w./:=,+-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}
