// The queue beside the board: who waits for what, why, and until when.

/** @import { Job, JobPage, State } from "./types.js" */
/** @import { Loaded } from "./store.js" */
import { api } from "./api.js";
import { h } from "./dom.js";
import { between, clock, number } from "./format.js";
import { card, gpusWanted, jobAddress, missing, problem, reasonOf, user } from "./parts.js";
import { follow } from "./store.js";

const SHOWN_MAX = 20;

/**
 * @param {AbortSignal} signal
 * @returns {Loaded<JobPage>}
 */
export function followQueue(signal) {
  return follow(
    signal,
    ({ mesh, filter }) => [mesh.jobs_version, filter],
    ({ filter }, signal) => {
      const query = { state: "waiting", limit: SHOWN_MAX, text: filter.trim() };
      return api("/v1/mesh/jobs", { query, signal });
    },
  );
}

/**
 * @param {Job} job
 * @param {number} now
 */
export function expectedStart({ expected_start: start }, now) {
  if (!start) return null;
  const told = Date.parse(start) > now ? `within ${between(now, start)}` : "soon";
  return h("span.pill.accent", { title: `latest start: ${clock(start, now)}` }, told);
}

/**
 * @param {Job} job
 * @param {number} now
 */
function entry(job, now) {
  const waited =
    !job.details?.service && job.submitted && ` · waited ${between(job.submitted, now)}`;
  const reason = reasonOf(job, now);
  const link = h(
    "a",
    { href: jobAddress(job.id), "data-item": true },
    h("span.place", {}, job.position ?? "·"),
    h("span.title", {}, h("b.clip", {}, job.name), expectedStart(job, now)),
    h("span.small.clip", {}, user(job.owner), ` · ${gpusWanted(job)}`, h("span.muted", {}, waited)),
    reason && h("span.reason.small.muted", { title: reason }, reason),
  );
  return h("li", { key: job.id }, link);
}

/**
 * @param {Loaded<JobPage>} queue
 * @param {State} state
 */
export function queueCard({ value, error }, { now, filter }) {
  const { jobs = [], total = 0, silent } = value ?? {};
  const all = `#/jobs?${new URLSearchParams({ state: "waiting", q: filter })}`;
  const none = filter ? "No waiting job matches the filter." : "No job is waiting.";
  return card(
    "Queue",
    total > 0 && h("span.pill", {}, number(total)),
    problem(error),
    h(
      "ol.queue",
      {},
      jobs.map((job) => entry(job, now)),
    ),
    value && total === 0 && h("p.empty", {}, none),
    total > jobs.length && h("a.link.more", { href: all }, `${number(total - jobs.length)} more`),
    missing(silent),
  );
}
