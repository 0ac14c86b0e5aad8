// One job: its facts, curves, log, files and ports, and the button that cancels it.

/** @import { Delivery, Job } from "./types.js" */
/** @import { ApiError } from "./api.js" */
/** @import { Child } from "./dom.js" */
import { api, jobPath, toApiError } from "./api.js";
import { followCurves } from "./curves.js";
import { element, h, render } from "./dom.js";
import { filesCard } from "./files.js";
import { between, clock, duration, quoted, shortModel } from "./format.js";
import { logCard } from "./log.js";
import {
  card,
  facts,
  gpusWanted,
  isActive,
  nodeLinks,
  problem,
  reasonOf,
  stateOf,
  statePill,
  user,
} from "./parts.js";
import { portsCard } from "./ports.js";
import { follow, watch } from "./store.js";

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
    document.title = `${job.name} · ${stateOf(job)} · gpuvine`;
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
  const dialog = /** @type {HTMLDialogElement} */ (element("dialog"));
  dialog.ariaLabel = "Cancel the job";
  const curves = followCurves(signal, ({ now }) => {
    return latest.started
      ? { query: { job: latest.id }, version: latest.ended ?? Math.floor(now / 5000) }
      : undefined;
  });
  // Without the whole command line, the page shows its beginning.
  const line = follow(
    signal,
    () => [],
    /** @returns {Promise<{ words: string[] } | null>} */ async (_, signal) =>
      latest.may_access ? api(jobPath(latest.id, "command"), { signal }) : null,
  );
  const hint = follow(
    signal,
    () => [latest.state],
    /** @returns {Promise<string | null>} */ async (_, signal) =>
      latest.may_access && !isActive(latest) ? api(jobPath(latest.id, "hint"), { signal }) : null,
  );
  const [log, files, ports] = [logCard(signal), filesCard(signal), portsCard(signal)];
  // An admin may read the log of another user's job, but not its files or ports.
  /** @type {(job: Job) => Child} */
  const inside = (job) =>
    files.isRefused()
      ? h("p.card.empty", {}, `Only ${job.owner} can open the files and ports of this job.`)
      : [files.draw(job), ports(job)];
  return (/** @type {Job} */ job, /** @type {number} */ now) => {
    latest = job;
    const onclick = () => askToCancel(dialog, job);
    const heading = h(
      "div.toolbar",
      { key: "heading" },
      h("h1", {}, job.name || job.id),
      statePill(stateOf(job)),
      user(job.owner),
      job.may_access &&
        isActive(job) &&
        h("button.danger.push", { id: "cancel", onclick }, "Cancel job"),
    );
    const hidden = h(
      "p.card.empty",
      {},
      `You may not read the log and the files of ${job.owner}'s job.`,
    );
    const about = card(
      "Details",
      false,
      h("div.padded", {}, details(job, line.value?.words ?? [], hint.value, now)),
    );
    const main = job.may_access ? h("div.log", {}, log(job)) : hidden;
    const side = h("div.stack", {}, about, job.may_access && inside(job));
    const reason = job.reason && h("p.lead", { key: "reason" }, reasonOf(job, now));
    return [heading, reason, curves(), h("div.columns", { key: "columns" }, main, side), dialog];
  };
}

/**
 * @param {Job} job
 * @param {string[]} words Its options, `--` and its command.
 * @param {string | null | undefined} hint How to repeat it, if it has failed.
 * @param {number} now
 */
function details(job, words, hint, now) {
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
    ["Node", nodeLinks(job, "a.link")],
    ["GPUs", job.gang ? gpusWanted(job) : gpusOf(job)],
    service
      ? ["Replicas", `${array?.running ?? 0} of at most ${service.most}`]
      : ["Elements", elements],
    ["In the queue", job.position && `place ${job.position}`],
    ["Submitted", job.submitted && `${at(job.submitted)}, kept by ${job.home}`],
    ["Expected start", ahead(job.expected_start)],
    [
      "Started",
      job.started &&
        `${at(job.started)}, ${job.ended ? "ran" : "for"} ${between(job.started, job.ended ?? now)}`,
    ],
    ["Ends by", ahead(job.ends_by)],
    ["Time limit", !job.ends_by && job.time_limit_secs !== null && duration(job.time_limit_secs)],
    ["Ended", at(job.ended)],
    ["Exit code", job.exit_code],
    // The browser may be on another machine.
    ["Hint", hint && `${hint} (on the machine that runs gpuvine web)`],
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
    return `${all.length} × ${shortModel(model)} (${indexes})`;
  });
  return lists.join(", ") || gpusWanted(job);
}

/**
 * @param {HTMLDialogElement} dialog
 * @param {Job} job
 */
function askToCancel(dialog, job) {
  const cancel = async () => {
    show(true);
    try {
      await api(jobPath(job.id, "cancel"), { method: "POST" });
      dialog.close();
    } catch (error) {
      show(false, toApiError(error));
    }
  };
  const effect = job.details?.service
    ? "The service ends, with all its replicas and connections."
    : job.state === "waiting"
      ? "It leaves the queue."
      : "It gets SIGTERM, and SIGKILL after its grace period.";
  /** @type {(isBusy: boolean, error?: ApiError) => void} */
  const show = (isBusy, error) => {
    const keep = h(
      "button",
      { autofocus: true, onclick: () => dialog.close() },
      isBusy ? "Close" : "Keep it",
    );
    const confirm = h(
      "button.danger",
      { id: "confirm", disabled: isBusy, onclick: cancel },
      isBusy ? "Cancelling…" : "Cancel job",
    );
    const question = h("h2", {}, `Cancel ${job.name} of ${job.owner}?`);
    render(
      dialog,
      question,
      h("p.muted", {}, effect),
      problem(error),
      h("div.actions", {}, keep, confirm),
    );
  };
  show(false);
  dialog.showModal();
}
