// The buttons that change a job: cancel, hold, release and rerun.

/** @import { Job } from "./types.js" */
/** @import { ApiError } from "./api.js" */
import { api, jobPath, toApiError } from "./api.js";
import { element, h, render } from "./dom.js";
import { isActive, jobAddress, problem } from "./parts.js";
import { notify } from "./store.js";

/**
 * A change that the user has to confirm. `verb` is the end of its path.
 * @typedef {{ verb: string, id: string, question: string, effect: string, button: string,
 *   refusal: string }} Change
 */

export class Actions {
  dialog = /** @type {HTMLDialogElement} */ (element("dialog"));
  /** @type {ApiError | undefined} Why holding or releasing has failed. */
  error;

  /** @param {Job} job */
  buttons(job) {
    if (!job.may_access) return false;
    const isService = !!job.details?.service;
    const hasFailed = job.state !== "succeeded";
    if (!isActive(job)) {
      const title = job.array && hasFailed ? "Rerun failed elements" : "Rerun";
      const onclick = () => this.askToRerun(job.id, job.name);
      // An array without failures has no element that a rerun would repeat.
      const isRepeatable = !isService && (hasFailed || !job.array);
      return isRepeatable && h("button.push", { key: "rerun", onclick }, title);
    }

    const waits = job.state === "waiting" || (job.array?.waiting ?? 0) > 0;
    const isHeld = job.details?.held || job.cause?.kind === "held";
    const toggle = () => this.#send(job.id, isHeld ? "release" : "hold");
    return h(
      "div.toolbar.push",
      { key: "active" },
      waits && !isService && h("button", { onclick: toggle }, isHeld ? "Release" : "Hold"),
      h(
        "button.danger",
        { key: "cancel", id: "cancel", onclick: () => this.#askToCancel(job) },
        "Cancel job",
      ),
    );
  }

  /**
   * @param {string} id A job, or one element of an array.
   * @param {string} name
   */
  askToRerun(id, name) {
    const effect = "The new job gets the same options, and the project as it is now.";
    const question = `Run ${name} again?`;
    this.#ask({ verb: "rerun", id, question, effect, button: "Rerun", refusal: "Not now" });
  }

  /** @param {Job} job */
  #askToCancel(job) {
    let effect = "It gets SIGTERM, and SIGKILL after its grace period.";
    if (job.details?.service) effect = "The service ends, with all its replicas and connections.";
    else if (job.state === "waiting") effect = "It leaves the queue.";
    const question = `Cancel ${job.name} of ${job.owner}?`;
    const words = { question, effect, button: "Cancel job", refusal: "Keep it" };
    this.#ask({ verb: "cancel", id: job.id, ...words });
  }

  /**
   * @param {string} id
   * @param {string} verb
   */
  async #send(id, verb) {
    try {
      await api(jobPath(id, verb), { method: "POST" });
      this.error = undefined;
    } catch (error) {
      this.error = toApiError(error);
    }
    notify();
  }

  /** @param {Change} change */
  #ask({ verb, id, question, effect, button, refusal }) {
    const { dialog } = this;
    const confirm = async () => {
      show(true);
      try {
        const answer = await api(jobPath(id, verb), { method: "POST" });
        dialog.close();
        if (verb === "rerun") location.hash = jobAddress(answer);
      } catch (error) {
        show(false, toApiError(error));
      }
    };

    /** @type {(isBusy: boolean, error?: ApiError) => void} */
    const show = (isBusy, error) => {
      const close = h(
        "button",
        { autofocus: true, onclick: () => dialog.close() },
        isBusy ? "Close" : refusal,
      );
      const props = { id: "confirm", class: verb === "cancel" && "danger", disabled: isBusy };
      const agree = h("button", { ...props, onclick: confirm }, isBusy ? "Working…" : button);
      const buttons = h("div.actions", {}, close, agree);
      render(dialog, h("h2", {}, question), h("p.muted", {}, effect), problem(error), buttons);
    };
    dialog.ariaLabel = question;
    show(false);
    dialog.showModal();
  }
}
