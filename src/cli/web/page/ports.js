// Ports of a running job, such as TensorBoard's, forwarded to this machine.

/** @import { Job } from "./types.js" */
/** @import { ApiError } from "./api.js" */
import { api, jobPath, toApiError } from "./api.js";
import { h } from "./dom.js";
import { taskOf } from "./log.js";
import { card, problem } from "./parts.js";
import { follow, notify } from "./store.js";

/**
 * Returns the function that draws the card.
 * @param {AbortSignal} signal
 */
export function portsCard(signal) {
  let [task, changes, isBusy] = ["", 0, false];
  /** @type {ApiError | undefined} */
  let refusal;
  const ports = follow(
    signal,
    ({ mesh }) => [task, changes, mesh.jobs_version],
    /** @returns {Promise<{ port: number, url: string }[]>} */
    async (_, signal) => (task ? api(jobPath(task, "ports"), { signal }) : []),
  );
  const change = async (/** @type {string} */ method, /** @type {unknown} */ port) => {
    [isBusy, refusal] = [true, undefined];
    notify();
    await api(jobPath(task, `ports/${port}`), { method }).catch((it) => (refusal = toApiError(it)));
    [isBusy, changes] = [false, changes + 1];
    notify();
  };
  const onsubmit = (/** @type {SubmitEvent & { target: HTMLFormElement }} */ event) => {
    event.preventDefault();
    void change("POST", Number(new FormData(event.target).get("port")));
  };
  return (/** @type {Job} */ job) => {
    task = job.state === "running" ? taskOf(job) : "";
    if (!task) return false;
    const rows = (ports.value ?? []).map(({ port, url }) => {
      const link = h("a.link", { href: url, target: "_blank", rel: "noreferrer" }, url);
      const close = h("button.plain.muted", { onclick: () => change("DELETE", port) }, "Close");
      return h("li", { key: port }, h("span", {}, `${port} → `, link), close);
    });
    const field = { name: "port", type: "number", min: 1, max: 65535, required: true };
    const form = h(
      "form.forward.padded",
      { onsubmit },
      h("input", { ...field, placeholder: "Port in the job", "aria-label": "Port in the job" }),
      h("button", { disabled: isBusy }, isBusy ? "Connecting…" : "Forward"),
    );
    const list = rows.length > 0 && h("ul.files", {}, rows);
    return card("Ports", false, problem(refusal ?? ports.error), list, form);
  };
}
