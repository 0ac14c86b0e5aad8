// One job: its facts, curves, elements, log, processes, files and ports.

/** @import { Delivery, Job } from "./types.js" */
/** @import { Child } from "./dom.js" */
import { Actions } from "./actions.js";
import { api, jobPath } from "./api.js";
import { comparisonCard } from "./compare.js";
import { followCurves } from "./curves.js";
import { h, render } from "./dom.js";
import { elementsCard } from "./elements.js";
import { filesCard } from "./files.js";
import { followFindings } from "./findings.js";
import { between, clock, duration, quoted, shortModel } from "./format.js";
import { logCard } from "./log.js";
import { metricsCard } from "./metrics.js";
import {
  card,
  facts,
  gpusWanted,
  nameOf,
  nodeLinks,
  problem,
  reasonOf,
  stateOf,
  statePill,
  user,
} from "./parts.js";
import { portsCard } from "./ports.js";
import { processesCard } from "./processes.js";
import { follow, watch } from "./store.js";

/** A larger array is compared only in the tab for that. */
const COMPARED_MAX = 500;

/**
 * @param {HTMLElement} root
 * @param {AbortSignal} signal
 * @param {string} name The job's id, the start of it, its number or its name.
 */
export function openJob(root, signal, name) {
  /** @type {ReturnType<typeof panels> | undefined} */
  let draw;
  // A name could come to mean another job while the page is open, so the id replaces it.
  let id = name;
  const loaded = follow(
    signal,
    ({ mesh }) => [mesh.jobs_version],
    /** @returns {Promise<Job>} */
    (_, signal) => api(`/v1/mesh/jobs/${encodeURIComponent(id)}`, { signal }),
  );
  watch(signal, ({ now }) => {
    const { value: job, error } = loaded;
    if (!job) return render(root, problem(error) ?? h("p.empty", {}, "Loading…"));
    id = job.id;
    document.title = `${nameOf(job)} · ${stateOf(job)} · gpuvine`;
    draw ??= panels(job, signal);
    const [heading, ...rest] = draw(job, now);
    render(root, heading, problem(error), ...rest);
  });
}

/**
 * Returns the function that draws the job.
 * @param {Job} latest
 * @param {AbortSignal} signal
 */
function panels(latest, signal) {
  const actions = new Actions();
  const curves = followCurves(signal, ({ now }) => {
    return latest.started
      ? { query: { job: latest.id }, version: latest.ended ?? Math.floor(now / 5000) }
      : undefined;
  });
  // Without the whole command line, the page shows its beginning.
  /** @type {{ value?: { words: string[] } | null }} */
  const line = loadOnce(signal, latest, "command");
  /** @type {{ value?: string | null }} */
  const commit = loadOnce(signal, latest, "commit");
  const findings = followFindings(signal, () => latest);
  const hasElements = latest.may_access && !!latest.array && !latest.details?.service;
  const elements = hasElements && elementsCard(signal, () => latest, actions);
  const metrics = metricsOf(signal, () => latest);
  const [log, files, ports] = [logCard(signal), filesCard(signal), portsCard(signal)];
  // An admin may read the log of another user's job, but not its files or ports.
  /** @type {(job: Job) => Child} */
  const inside = (job) =>
    files.isRefused()
      ? h("p.card.empty", {}, `Only ${job.owner} can open the files and ports of this job.`)
      : [files.draw(job), ports(job)];
  return (/** @type {Job} */ job, /** @type {number} */ now) => {
    latest = job;
    const heading = h(
      "div.toolbar",
      { key: "heading" },
      h("h1", {}, nameOf(job)),
      statePill(stateOf(job)),
      user(job.owner),
      actions.buttons(job),
    );
    const hidden = h(
      "p.card.empty",
      {},
      `You may not read the log and the files of ${job.owner}'s job.`,
    );
    const about = card(
      "Details",
      false,
      h(
        "div.padded",
        {},
        details(job, line.value?.words ?? [], commit.value, findings.links(), now),
      ),
    );
    const main = job.may_access ? h("div.log", {}, log(job)) : hidden;
    const side = h("div.stack", {}, about, job.may_access && inside(job));
    const reason = job.reason && h("p.lead", { key: "reason" }, reasonOf(job, now));
    return [
      heading,
      reason,
      problem(actions.error),
      findings.failure(),
      findings.missing(),
      metrics?.(),
      curves.draw(),
      elements && elements(job, now),
      h("div.columns", { key: "columns" }, main, side),
      processesCard(curves.history(), "job"),
      actions.dialog,
    ];
  };
}

/**
 * Loads something about a job that does not change, if the user may read it.
 * @param {AbortSignal} signal
 * @param {Job} job
 * @param {string} what
 */
function loadOnce(signal, { id, may_access: mayAccess }, what) {
  return follow(
    signal,
    () => [],
    async (_, signal) => (mayAccess ? api(jobPath(id, what), { signal }) : null),
  );
}

/**
 * Returns the function that draws the metrics of a job, or those of its elements.
 * @param {AbortSignal} signal
 * @param {() => Job} latest
 */
function metricsOf(signal, latest) {
  const { id, array, details, may_access: mayAccess } = latest();
  if (!mayAccess || details?.service) return undefined;
  if (!array) return metricsCard(signal, latest);
  const elements = array.waiting + array.running + array.succeeded + array.failed + array.cancelled;
  return elements <= COMPARED_MAX ? comparisonCard(signal, id, false) : undefined;
}

/**
 * @param {Job} job
 * @param {string[]} words Its options, `--` and its command.
 * @param {string | null | undefined} commit
 * @param {string[]} links The http(s) addresses of its runs in experiment trackers.
 * @param {number} now
 */
function details(job, words, commit, links, now) {
  const at = (/** @type {string | null} */ time) => time && clock(time, now);
  const ahead = (/** @type {string | null} */ time) =>
    time && `${at(time)}, in ${between(now, time)}`;
  const typed = words
    .slice(words.indexOf("--") + 1)
    .map((word) => [h("span", {}, quoted(word)), " "]);
  const command = typed.length > 0 ? typed : job.command;
  const { array } = job;
  const service = job.details?.service?.spec;
  const elements =
    array &&
    /** @type {const} */ (["waiting", "running", "succeeded", "failed", "cancelled"])
      .map((state) => `${array[state]} ${state}`)
      .join(", ");
  return facts([
    ["Id", h("code", {}, job.id)],
    ["Command", command && h("code.command", {}, command)],
    ["Commit", commit],
    ["Node", nodeLinks(job, "a.link")],
    ["GPUs", job.gang ? gpusWanted(job) : gpusOf(job)],
    service
      ? ["Replicas", `${array?.running ?? 0} of at most ${service.most}`]
      : ["Elements", elements],
    ["In the queue", job.position && `place ${job.position}`],
    ["Submitted", job.submitted && `${at(job.submitted)}, kept by ${job.home}`],
    ["Latest start", ahead(job.expected_start)],
    [
      "Started",
      job.started &&
        `${at(job.started)}, ${job.ended ? "ran" : "for"} ${between(job.started, job.ended ?? now)}`,
    ],
    ["Ends by", ahead(job.ends_by)],
    ["Time limit", !job.ends_by && job.time_limit_secs !== null && duration(job.time_limit_secs)],
    ["Ended", at(job.ended)],
    ["Exit code", job.exit_code],
    [
      "Links",
      links.length > 0 &&
        links.map((href) =>
          h("a.link.clip", { href, target: "_blank", rel: "noopener noreferrer" }, href),
        ),
    ],
    ["Attempt", job.attempt > 1 && job.attempt],
    ["Notifications", job.notify && [`to ${job.notify.host}`, job.notify.deliveries.map(delivery)]],
  ]);
}

/** @param {Delivery} delivery In the words of `gpuvine show`. */
function delivery({ event, state, tries, error }) {
  const after = `after ${tries} ${tries === 1 ? "try" : "tries"}`;
  const progress = {
    failed: `given up ${after}: ${error}`,
    pending: tries ? `not sent ${after}, retrying: ${error}` : "not sent yet",
    sent: tries === 1 ? "sent" : `sent ${after}`,
  };
  return h("div", {}, `${event}: ${progress[state]}`);
}

/** @param {Job} job Its GPUs, which the daemon lists as `index (model)`, with each model once. */
function gpusOf(job) {
  /** @type {Map<string, string[]>} */
  const byModel = new Map();
  for (const gpu of job.gpus) {
    const [, index = gpu, model = ""] = /^(\S+) \((.*)\)$/.exec(gpu) ?? [];
    byModel.set(model, [...(byModel.get(model) ?? []), index]);
  }
  const lists = [...byModel].map(([model, all]) => {
    const indexes = `${all.length === 1 ? "index" : "indexes"} ${all.join(", ")}`;
    return `${all.length} × ${shortModel({ model, uuid: job.gpu_uuids[0] })} (${indexes})`;
  });
  return lists.join(", ") || gpusWanted(job);
}
