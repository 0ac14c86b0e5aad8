// Small parts that several views show.

/** @import { Job, MeshNode, SilentNode } from "./types.js" */
/** @import { ApiError } from "./api.js" */
/** @import { Child } from "./dom.js" */
import { h } from "./dom.js";
import { clock, count, duration, shortModel, userClass } from "./format.js";
import { address, setParams } from "./store.js";

/** Most nodes that a notice names. */
const NAMED_MAX = 3;

const COLLATOR = new Intl.Collator("en", { numeric: true });

/** @type {Record<string, string>} The colours of the states of jobs, nodes and services. */
const TONES = {
  "disk full": "warn",
  down: "bad",
  draining: "warn",
  failed: "bad",
  failing: "bad",
  lost: "bad",
  ready: "good",
  rejected: "bad",
  running: "accent",
  serving: "good",
  starting: "accent",
  succeeded: "good",
  unreachable: "bad",
  waiting: "warn",
};

/** @param {string} id */
export const jobAddress = (id) => `#/jobs/${encodeURIComponent(id)}`;

/** @param {string} idOrName */
export const nodeAddress = (idOrName) => `#/nodes/${encodeURIComponent(idOrName)}`;

/** @param {string} state */
export const statePill = (state) =>
  h("span.pill", { class: TONES[state.replace(/ \d+$/, "")] }, state);

/** @param {Job} job Its state in the words of `gpuvine jobs`. */
export function stateOf(job) {
  if (!job.details?.service || !job.array || !isActive(job)) return job.state;
  if (job.array.running > 0) return `serving ${job.array.running}`;
  return job.cause ? job.state : "idle";
}

/** @param {string} name */
export const user = (name) => h("span.user", { class: userClass(name) }, name);

/** @param {Job} job Its name or, if its user gave it none, its command. */
export function nameOf({ id, name, command }) {
  const [program, ...words] = command?.split(" ") ?? [];
  if (program?.split("/").at(-1) !== name) return name || id;
  // A script says more than its interpreter.
  return (/\.(py|sh)$/.test(words[0]) ? words : [name, ...words]).join(" ");
}

/** @param {{ state: string }} job */
export const isActive = (job) => ["waiting", "starting", "running"].includes(job.state);

/**
 * Why a job waits or how it has ended, with local times in the place of the daemon's UTC.
 * @param {{ reason: string | null }} job
 * @param {number} now
 */
export function reasonOf({ reason }, now) {
  const local = (/** @type {string} */ time) => (Date.parse(time) ? clock(time, now) : time);
  return reason?.replace(/\d{4}-\d\d-\d\dT[\d:.]+Z/g, local);
}

/** @param {Job} job */
export function gpusWanted(job) {
  const running = job.details?.running;
  const number = running ? (running.gpus ?? 0) : job.gpus.length || job.gpus_needed;
  const gpus = job.gpu_model ? `${number} ${job.gpu_model}` : count(number, "GPU");
  return job.gang ? `${job.gang.nodes} × ${gpus}` : gpus;
}

/**
 * Links to the nodes of a job.
 * @param {Job} job
 * @param {string} selector
 * @param {number} most The others are only counted.
 */
export function nodeLinks(job, selector, most = Infinity) {
  const ofParts = job.details?.running?.nodes ?? job.gang?.tasks.map((task) => task.node_name);
  const names = ofParts ?? [job.node_name ?? ""];
  if (!names[0]) return false;
  const links = names
    .slice(0, most)
    .flatMap((name, rank) => [rank > 0 && ", ", h(selector, { href: nodeAddress(name) }, name)]);
  return names.length > most ? [...links, ` +${names.length - most}`] : links;
}

/** @param {MeshNode} node Its GPUs by model: `8 × H100`. */
export function models(node) {
  const names = node.gpus.map((gpu) => shortModel(gpu));
  const counted = (/** @type {string} */ name) => names.filter((it) => it === name).length;
  return [...new Set(names)].map((name) => `${counted(name)} × ${name}`).join(", ");
}

/** @param {MeshNode} node Its problems, and what its jobs can exceed. */
export function notesOf({ note, not_enforced: limits = [] }) {
  const exceedable = limits.length > 0 && `not enforced: ${limits.join(", ")}`;
  return [note, exceedable].filter(Boolean).join("; ");
}

/** @param {Job} job Whether the user can read the error of a failed job or element. */
export function hasErrorLine({ may_access: mayAccess, state, array, details }) {
  return mayAccess && !details?.service && (array ? array.failed > 0 : state === "failed");
}

/** @param {MeshNode} node Why its values are old, if they are. */
export function silence(node) {
  if (!node.is_silent) return false;
  const age = node.age_secs === null ? "" : ` for ${duration(node.age_secs)}`;
  return h("span.pill.warn", {}, `no answer${age}`);
}

/** @param {ApiError | undefined} error */
export function problem(error) {
  return error && h("p.notice", { role: "status" }, [error.message, ...error.hints].join("; "));
}

/** @param {SilentNode[]} silent The nodes whose part of an answer is old or missing. */
export function missing(silent = []) {
  const told = silent.slice(0, NAMED_MAX).map(({ name, why, age_secs: age }) => {
    return `${name} ${why} (${age === null ? "its part is missing" : `as of ${duration(age)} ago`})`;
  });
  if (silent.length > NAMED_MAX) told.push(`and ${count(silent.length - NAMED_MAX, "more node")}`);
  return told.length > 0 && h("p.notice", {}, told.join("; "));
}

/**
 * The chosen value of a parameter of the address: one of `options`, or else `fallback`.
 * @param {URLSearchParams} params
 * @param {string} name
 * @param {object} options
 * @param {string} fallback
 */
export function chosen(params, name, options, fallback = Object.keys(options)[0]) {
  const value = params.get(name) ?? "";
  return Object.hasOwn(options, value) ? value : fallback;
}

/**
 * Buttons that set a parameter of the address.
 * @param {string} name
 * @param {Record<string, { title: string }>} options
 * @param {string} value
 */
export function choice(name, options, value) {
  const buttons = Object.entries(options).map(([option, { title }]) => {
    const onclick = () => setParams({ [name]: option, page: "" });
    return h("button", { "aria-pressed": String(option === value), onclick }, title);
  });
  return h("div.choice", { role: "group", "aria-label": name }, buttons);
}

/**
 * A column of a table: its title, its classes, the content of its cell in a row, and if the table
 * can be sorted by it, its name in the parameter `sort`.
 * @template T
 * @typedef {[string, string, (row: T) => Child, string?]} Column
 */

/**
 * The rows in the order that the user has chosen.
 * @template {object} T
 * @param {T[]} rows
 * @param {(row: T, column: string) => unknown} valueOf
 */
export function sorted(rows, valueOf) {
  const sort = address().params.get("sort");
  if (!sort) return rows;
  const text = (/** @type {T} */ row) => String(valueOf(row, sort.replace(/^-/, "")) ?? "");
  const direction = sort.startsWith("-") ? -1 : 1;
  return rows.toSorted((one, other) => direction * COLLATOR.compare(text(one), text(other)));
}

/**
 * A click sorts by the column, a second one reverses that, and a third one undoes it.
 * @template T
 * @param {Column<T>} column
 */
function heading([title, kind, , name]) {
  if (!name) return h("th", { class: kind, scope: "col" }, title);
  const steps = [name, `-${name}`];
  const step = steps.indexOf(address().params.get("sort") ?? "");
  const onclick = () => setParams({ sort: steps[step + 1] ?? "", page: "" });
  const props = { class: kind, scope: "col", "aria-sort": ["ascending", "descending"][step] };
  return h("th", props, h("button.plain", { onclick }, title));
}

/**
 * @template T
 * @param {Column<T>[]} columns
 * @param {T[]} rows
 * @param {(row: T) => string} keyOf
 * @param {T} [total]
 */
export function table(columns, rows, keyOf, total) {
  const head = columns.map(heading);
  const line = (/** @type {T} */ row) => {
    const cells = columns.map(([, kind, cell]) => h("td", { class: kind }, cell(row)));
    return h("tr", { key: keyOf(row) }, cells);
  };
  const foot = total && h("tfoot", {}, line(total));
  const parts = [h("thead", {}, h("tr", {}, head)), h("tbody", {}, rows.map(line)), foot];
  return h("div.table", {}, h("table", {}, parts));
}

/** @param {[string, Child][]} pairs Names and values. Those without a value are left out. */
export function facts(pairs) {
  const known = pairs.filter(([, value]) => value || value === 0);
  const pair = (/** @type {[string, Child]} */ [key, value]) => [
    h("dt", { key }, key),
    h("dd", { key }, value),
  ];
  return h("dl.facts", {}, known.map(pair));
}

/**
 * @param {string} title
 * @param {Child} aside What follows the title.
 * @param {Child[]} content
 */
export function card(title, aside, ...content) {
  const header = h("header", {}, h("h2", {}, title), aside);
  return h("section.card", { key: title, "aria-label": title }, header, ...content);
}
