// The form for logging in. Unlike the browser's own dialog, it can say why a login failed, and opens again for another user.

import { ask, authorizationOf, forgetLogin, hasLogin, keepLogin, reasonOf } from "./api.js";
import { byId, html, update } from "./dom.js";

const form = /** @type {HTMLFormElement} */ (byId("login"));
const field = (/** @type {string} */ name) => /** @type {HTMLInputElement} */ (form.elements.namedItem(name));

/** A button that opens the form. */
export function loginButton() {
  return html("button", { type: "button", "data-login": "" }, "Change user");
}

/**
 * @param {string} reason
 * @param {boolean} isRequired Nothing can be shown without another login.
 */
export function askForLogin(reason, isRequired) {
  form.hidden = false;
  form.querySelector("[type=reset]")?.toggleAttribute("hidden", isRequired);
  update(byId("login-reason"), reason);
  field("user").focus();
}

/** @param {() => void} onChange Is called once the node has accepted a login, and after a logout. */
export function listenForLogins(onChange) {
  byId("logout").hidden = !hasLogin();
  byId("logout").addEventListener("click", () => {
    forgetLogin();
    // The address may name a key.
    history.replaceState(null, "", location.pathname);
    onChange();
  });
  document.addEventListener("click", ({ target }) => {
    if (target instanceof Element && target.closest("[data-login]")) askForLogin("", false);
  });
  form.addEventListener("reset", () => (form.hidden = true));
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    const user = field("user").value || "default";
    const authorization = authorizationOf(user, field("password").value);
    try {
      await ask("api/status", {}, authorization);
    } catch (error) {
      update(byId("login-reason"), html("span", { class: "problem" }, `The login as ${user} failed. ${reasonOf(error)}`));
      return;
    }
    keepLogin(authorization);
    onChange();
  });
}
