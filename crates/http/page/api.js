// Requests to the node that has served the page.

const TIMEOUT_MS = 20_000;
/** The login lasts as long as the tab. */
const STORED_AS = "larder-login";

/** The node has refused the login, or the user lacks a permission. */
export class Refusal extends Error {}

/**
 * @param {string} user
 * @param {string} password
 */
export function authorizationOf(user, password) {
  return `Basic ${btoa(String.fromCharCode(...new TextEncoder().encode(`${user}:${password}`)))}`;
}

/** @param {string} authorization */
export function keepLogin(authorization) {
  sessionStorage.setItem(STORED_AS, authorization);
}

/** Whether the page has a login of its own, which it can forget. */
export function hasLogin() {
  return sessionStorage.getItem(STORED_AS) !== null;
}

export function forgetLogin() {
  sessionStorage.removeItem(STORED_AS);
}

/**
 * The JSON document at a path. A failure is thrown with a sentence for the viewer.
 * @param {string} path
 * @param {Record<string, string>} parameters
 */
export async function ask(path, parameters = {}, authorization = sessionStorage.getItem(STORED_AS)) {
  return JSON.parse(await askForText(path, parameters, authorization));
}

/**
 * The same for any text.
 * @param {string} path
 * @param {Record<string, string>} parameters
 */
export async function askForText(path, parameters = {}, authorization = sessionStorage.getItem(STORED_AS)) {
  // `fetch` refuses a relative URL if the address of the page contains a password.
  const url = new URL(path, location.origin + location.pathname);
  url.search = new URLSearchParams(parameters).toString();
  const headers = { "x-requested-with": "larder", ...(authorization && { authorization }) };
  const response = await fetch(url, { headers, signal: AbortSignal.timeout(TIMEOUT_MS) }).catch(() => null);
  if (!response) throw new Error("This node does not answer.");
  if (!response.ok) throw new ([401, 403].includes(response.status) ? Refusal : Error)((await response.text()).trim());
  return response.text();
}

/** @param {unknown} error */
export function reasonOf(error) {
  return error instanceof Error ? error.message : String(error);
}
