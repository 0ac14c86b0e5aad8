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
  const mayHaveFailed = () =>
    hasErrorLine(latest()) || (latest().may_access && !isActive(latest()));
  const diagnosis = follow(
    signal,
    () => [latest().state, mayHaveFailed()],
    /** @returns {Promise<{ error?: string | null, hint?: string | null, missing?: string }>} */
    async (_, signal) =>
      mayHaveFailed() ? api(jobPath(latest().id, "diagnosis"), { signal }) : {},
  );

  const hasLog = () => latest().may_access && latest().started !== null;
  /** The attempt whose output can have no further links. */
  let searched = "";
  const attempt = () => `${taskOf(latest())} ${latest().started}`;
  const links = follow(
    signal,
    ({ now }) => [
      hasLog(),
      attempt(),
      isActive(latest()) && searched !== attempt() && Math.floor(now / LINKS_REFRESH),
    ],
    /** @returns {Promise<string[]>} */
    async (_, signal) => {
      if (!hasLog()) return [];
      const asked = attempt();
      const found = await api(jobPath(taskOf(latest()), "links"), { signal });
      if (found.is_complete) searched = asked;
      return found.links;
    },
  );

  const failure = () => {
    const { error, hint } = diagnosis.value ?? {};
    return (
      (error || hint) &&
      h(
        "div.card.failure",
        { key: "failure", role: "region", "aria-label": "Failure" },
        error && h("code", {}, error),
        // The browser may be on another machine.
        hint && h("p.muted", {}, `Hint: ${hint} (on the machine that runs gpuvine web)`),
      )
    );
  };
  const missing = () =>
    diagnosis.value?.missing && h("p.notice", { key: "missing" }, diagnosis.value.missing);
  return { failure, missing, links: () => links.value ?? [] };
}
