// The jobs of all users, a page at a time.

/** @import { Job, JobPage, State, View } from "./types.js" */
/** @import { Column } from "./parts.js" */
import { api, jobPath } from "./api.js";
import { h, render } from "./dom.js";
import { between, count, measure, userClass } from "./format.js";
import { openJob } from "./job.js";
import {
  choice,
  chosen,
  gpusWanted,
  hasErrorLine,
  jobAddress,
  missing,
  nameOf,
  nodeLinks,
} from "./parts.js";
import { problem, reasonOf, stateOf, statePill, table, user } from "./parts.js";
import { expectedStart } from "./queue.js";
import { follow, notify, setParams, watch } from "./store.js";

const PAGE_SIZE = 100;

/** Most nodes of a job that its row names. */
const NODES_MAX = 3;

/** @type {Record<string, { title: string, states?: string }>} */
const STATES = {
  all: { title: "All" },
  running: { title: "Running", states: "starting,running" },
  waiting: { title: "Waiting", states: "waiting" },
  ended: { title: "Ended", states: "ended" },
  failed: { title: "Failed", states: "failed,lost,rejected" },
};

const OWNERS = { all: { title: "Everyone" }, mine: { title: "Mine" } };

/** @type {View} */
export const jobs = {
  id: "jobs",
  title: "Jobs",
  filter: "Filter: name, user, node, state",
  open(root, signal, id) {
    if (id) return openJob(root, signal, id);
    const list = follow(
      signal,
      (state) => [state.mesh.jobs_version, queryOf(state), areOwn(state)],
      /** @returns {Promise<JobPage>} */
      async (state, signal) => {
        const owner = areOwn(state) ? await api("/web/owner", { signal }) : undefined;
        return api("/v1/mesh/jobs", { query: { ...queryOf(state), owner }, signal });
      },
    );
    const errorOf = errorLines(signal);
    watch(signal, (state) => {
      const { value: page, error } = list;
      const toolbar = h(
        "div.toolbar",
        {},
        choice("state", STATES, chosen(state.params, "state", STATES)),
        choice("owner", OWNERS, chosen(state.params, "owner", OWNERS)),
        page && h("span.muted", {}, count(page.total, "job")),
        h("div.toolbar.push", {}, compareLink(state), pageButtons(page, state)),
      );
      const rows = page?.jobs.length
        ? table(columns(state, errorOf), page.jobs, (job) => job.id)
        : h("p.empty", {}, page ? "No such job." : "Loading…");
      render(root, toolbar, problem(error), missing(page?.silent), h("div.card", {}, rows));
    });
  },
};

/** @param {State} state */
const areOwn = ({ params }) => chosen(params, "owner", OWNERS) === "mine";

/** @param {State} state */
function queryOf({ params, filter }) {
  const state = STATES[chosen(params, "state", STATES)].states;
  const page = params.get("page") ?? "";
  return { state, text: filter.trim(), limit: PAGE_SIZE, page, sort: params.get("sort") ?? "" };
}

/**
 * Returns a function that gives the error line of an ended job once that is loaded. Each line needs
 * the job's node, so they are loaded one at a time.
 * @param {AbortSignal} signal
 */
function errorLines(signal) {
  /** @type {Map<string, string | null>} */
  const lines = new Map();
  let loading = Promise.resolve();
  const load = async (/** @type {string} */ id) => {
    const diagnosis = await api(jobPath(id, "diagnosis"), { signal }).catch(() => null);
    lines.set(id, diagnosis?.error ?? null);
    notify();
  };
  return (/** @type {Job} */ job) => {
    if (job.ended && hasErrorLine(job) && !lines.has(job.id)) {
      lines.set(job.id, null);
      loading = loading.then(() => load(job.id));
    }
    return lines.get(job.id);
  };
}

/** @param {State} state The ids of the jobs that the user has chosen to compare. */
const chosenJobs = ({ params }) => params.get("compare")?.split(",") ?? [];

/** @param {State} state */
function compareLink(state) {
  const ids = chosenJobs(state);
  const href = `#/compare/${encodeURIComponent(ids.join(","))}`;
  return ids.length > 0 && h("a.link", { href }, `Compare ${count(ids.length, "job")}`);
}

/**
 * @param {Job} job
 * @param {State} state
 */
function compareToggle({ id, may_access: mayAccess, details }, state) {
  const ids = chosenJobs(state);
  const next = ids.includes(id) ? ids.filter((other) => other !== id) : [...ids, id];
  const props = {
    onclick: () => setParams({ compare: next.join(",") }),
    "aria-pressed": String(ids.includes(id)),
    "aria-label": `Compare job ${id}`,
    title: "Compare",
  };
  return mayAccess && !details?.service && h("button.swatch", props);
}

/**
 * @param {JobPage | undefined} page
 * @param {State} state
 */
function pageButtons(page, { params }) {
  const button = (/** @type {string} */ title, /** @type {string} */ page) =>
    h("button", { key: title, onclick: () => setParams({ page }) }, title);
  return [
    params.has("page") && button("First page", ""),
    page?.next && button("Next page", page.next),
  ];
}

/**
 * @param {Job} job
 * @param {number} now
 */
function timeOf({ submitted, started, ended, state, details }, now) {
  if (ended) return `${between(ended, now)} ago`;
  if (details?.service) return null;
  const since = state === "waiting" ? submitted : started;
  return since && `for ${between(since, now)}`;
}

/**
 * @param {Job} job
 * @param {number} now
 * @param {string | null | undefined} error
 */
function detailOf(job, now, error) {
  const left = job.ends_by && `at most ${between(now, job.ends_by)} more`;
  const ran = job.started && job.ended && `ran ${between(job.started, job.ended)}`;
  const text = [error, reasonOf(job, now), ran || left].filter(Boolean).join("; ");
  return [expectedStart(job, now), " ", h("span.muted", { title: text }, text)];
}

/** @param {State} state The utilization of each job's GPUs. An array has those of its elements. */
function loadsByJob({ mesh }) {
  /** @type {Map<string, number[]>} */
  const loads = new Map();
  for (const { jobs, utilization } of mesh.nodes.flatMap((it) => (it.is_silent ? [] : it.gpus))) {
    if (utilization === null) continue;
    for (const { id } of jobs) {
      loads.set(id, [...(loads.get(id) ?? []), utilization]);
    }
  }
  return loads;
}

/**
 * @param {State} state
 * @param {ReturnType<typeof errorLines>} errorOf
 * @returns {Column<Job>[]}
 */
function columns(state, errorOf) {
  const [{ now }, loads] = [state, loadsByJob(state)];
  const load = (/** @type {Job} */ job) => {
    const all = loads.get(job.id);
    if (!all) return false;
    const mean = all.reduce((sum, it) => sum + it) / all.length;
    const bar = h("span.bar", { vars: { share: mean / 100 } });
    return h("span.load", { class: userClass(job.owner) }, bar, measure(mean, "%"));
  };
  return [
    [
      "Job",
      "",
      (job) => h("a", { href: jobAddress(job.id), "data-item": true }, nameOf(job)),
      "name",
    ],
    ["Id", "optional muted", (job) => h("code", {}, job.id), "id"],
    ["User", "", (job) => user(job.owner), "owner"],
    ["State", "", (job) => statePill(stateOf(job)), "state"],
    ["GPUs", "optional", gpusWanted, "gpus"],
    ["Utilization", "optional", load],
    ["Node", "optional", (job) => nodeLinks(job, "a", NODES_MAX), "node"],
    ["Time", "number", (job) => timeOf(job, now), "time"],
    ["Details", "optional wide", (job) => detailOf(job, now, errorOf(job))],
    ["", "", (job) => compareToggle(job, state)],
  ];
}
