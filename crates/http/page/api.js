// Requests to the node that has served the page.

const TIMEOUT_MS = 20_000;

/**
 * The JSON document at a path. A failure is thrown with a sentence for the viewer.
 * @param {string} path
 * @param {Record<string, string>} parameters
 */
export async function ask(path, parameters = {}) {
  // `fetch` refuses a relative URL if the address of the page contains a password.
  const url = new URL(path, location.origin + location.pathname);
  url.search = new URLSearchParams(parameters).toString();
  const response = await fetch(url, { signal: AbortSignal.timeout(TIMEOUT_MS) }).catch(() => null);
  if (!response) throw new Error("This node does not answer.");
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

/** @param {unknown} error */
export function reasonOf(error) {
  return error instanceof Error ? error.message : String(error);
}
