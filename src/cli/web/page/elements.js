// The elements of an array as a table. Failed elements come first.

/** @import { ArrayElement, Job } from "./types.js" */
/** @import { Actions } from "./actions.js" */
/** @import { Column } from "./parts.js" */
import { api, jobPath } from "./api.js";
import { h } from "./dom.js";
import { between, number } from "./format.js";
import { taskOf } from "./log.js";
import { card, choice, chosen, isActive, nodeLinks, problem, statePill, table } from "./parts.js";
import { address, follow, setParams } from "./store.js";

/** The rows that the server returns at once. */
const PAGE_SIZE = 20;

/** The last lines of running elements are read again after so many milliseconds. */
const REFRESH = 5000;

const STATES = /** @type {const} */ (["failed", "running", "waiting", "succeeded", "cancelled"]);

/**
 * Returns the function that draws the card.
 * @param {AbortSignal} signal
 * @param {() => Job} latest
 * @param {Actions} actions
 */
export function elementsCard(signal, latest, actions) {
  const queryOf = (/** @type {URLSearchParams} */ params) => ({
    state: STATES.find((state) => state === params.get("elements")),
    first: Math.max(0, parseInt(params.get("page") ?? "") || 0),
  });
  const loaded = follow(
    signal,
    ({ params, now }) => [queryOf(params), isActive(latest()) && Math.floor(now / REFRESH)],
    /** @returns {Promise<{ elements: ArrayElement[], total: number }>} */
    ({ params }, signal) =>
      api(jobPath(latest().id, "elements"), { query: queryOf(params), signal }),
  );

  return (/** @type {Job} */ job, /** @type {number} */ now) => {
    const { params } = address();
    /** @type {Record<string, { title: string }>} */
    const states = { all: { title: "All" } };
    for (const state of STATES) {
      const count = job.array?.[state];
      if (count) states[state] = { title: `${number(count)} ${state}` };
    }

    const { elements, total = 0 } = loaded.value ?? {};
    const pages = pageButtons(queryOf(params).first, total);
    const aside = [choice("elements", states, chosen(params, "elements", states)), pages];
    const rows = elements?.length
      ? table(columns(job, now, actions), elements, (element) => element.id)
      : h("p.empty", {}, elements ? "No such element." : "Loading…");
    return card("Elements", aside, problem(loaded.error), h("div.elements", {}, rows));
  };
}

/**
 * @param {number} first
 * @param {number} total
 */
function pageButtons(first, total) {
  /** @type {(title: string, row: number) => import("./dom.js").Tag} */
  const button = (title, row) => {
    const onclick = () => setParams({ page: String(row) });
    return h("button", { key: title, disabled: row < 0 || row >= total, onclick }, title);
  };
  const range = `${number(first + 1)}–${number(Math.min(total, first + PAGE_SIZE))} of ${number(total)}`;
  const buttons = [button("Previous", first - PAGE_SIZE), button("Next", first + PAGE_SIZE)];
  return total > PAGE_SIZE && h("div.toolbar.push", {}, h("span.muted", {}, range), buttons);
}

/**
 * Short elements share a task, and only the time of that task is known.
 * @param {ArrayElement} element
 * @param {number} now
 */
function runTime(element, now) {
  const until = isActive(element) ? now : element.ended;
  if (!element.started || !until) return false;
  return `${element.details?.shares_task ? "≤ " : ""}${between(element.started, until)}`;
}

/**
 * @param {Job} job
 * @param {number} now
 * @param {Actions} actions
 * @returns {Column<ArrayElement>[]}
 */
function columns(job, now, actions) {
  const name = (/** @type {ArrayElement} */ { id, index }) => {
    const onclick = () => setParams({ task: String(index) });
    const props = { onclick, "aria-pressed": String(id === taskOf(job)), title: "Show its log" };
    return h("button.plain", props, index);
  };
  const rerun = (/** @type {ArrayElement} */ { id, index }) => {
    const onclick = () => actions.askToRerun(id, `element ${index} of ${job.name}`);
    return !isActive(job) && h("button.plain", { onclick }, "Rerun");
  };
  return [
    ["Index", "", name],
    ["State", "", (element) => statePill(element.state)],
    ["Node", "optional", (element) => nodeLinks(element, "a")],
    ["Time", "optional number", (element) => runTime(element, now)],
    ["Last line", "wide", ({ last_line: line }) => h("code", { title: line }, line)],
    ["", "number", rerun],
  ];
}
