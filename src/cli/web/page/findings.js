// What `gpuvine web` finds in the log of a job: its last error, a hint, and links to trackers.

/** @import { Job } from "./types.js" */
import { api, jobPath } from "./api.js";
import { h } from "./dom.js";
import { taskOf } from "./log.js";
import { hasErrorLine, isActive } from "./parts.js";
import { follow } from "./store.js";

/** A tracker prints its link some time after the start, so the page asks again this often. */
const LINKS_REFRESH = 15_000;

/**
 * @param {AbortSignal} signal
 * @param {() => Job} latest
 */
export function followFindings(signal, latest) {
  /** @type {(what: string, isWanted: (job: Job) => boolean) => { value?: string | null }} */
  const followLine = (what, isWanted) =>
    follow(
      signal,
      () => [latest().state, isWanted(latest())],
      async (_, signal) =>
        isWanted(latest()) ? api(jobPath(latest().id, what), { signal }) : null,
    );
  const error = followLine("error", hasErrorLine);
  const hint = followLine("hint", (job) => hasErrorLine(job) || (job.may_access && !isActive(job)));

  const hasLog = () => latest().may_access && latest().started !== null;
  const links = follow(
    signal,
    ({ now }) => [
      hasLog(),
      taskOf(latest()),
      isActive(latest()) && Math.floor(now / LINKS_REFRESH),
    ],
    /** @returns {Promise<string[]>} */
    async (_, signal) => (hasLog() ? api(jobPath(taskOf(latest()), "links"), { signal }) : []),
  );

  const failure = () =>
    (error.value || hint.value) &&
    h(
      "div.card.failure",
      { key: "failure", role: "region", "aria-label": "Failure" },
      error.value && h("code", {}, error.value),
      // The browser may be on another machine.
      hint.value && h("p.muted", {}, `Hint: ${hint.value} (on the machine that runs gpuvine web)`),
    );
  return { failure, links: () => links.value ?? [] };
}
