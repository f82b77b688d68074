// Gives failed invalidations a last try before the process ends, and reports those that are lost.
"use strict";

/**
 * @typedef {object} Debt
 * @property {() => Promise<void>} [lastTry] It runs if the event loop has become empty, or at a signal. Nothing can be sent after `process.exit()`.
 * @property {() => void} report
 */

const SIGNALS = /** @type {const} */ (["SIGTERM", "SIGINT"]);
/** @type {Map<object, Debt>} */
const debts = new Map();
let isListening = false;

/** Without another listener, the signal would have ended the process at once. It does so after the last tries. @param {NodeJS.Signals} signal */
async function onSignal(signal) {
  // Some packages end the process only if theirs is the last listener, so this one steps aside.
  for (const each of SIGNALS) process.off(each, onSignal);
  const isHandled = process.listenerCount(signal) > 0;
  await Promise.allSettled([...debts.values()].map(({ lastTry }) => lastTry?.()));
  if (isHandled) return;
  debts.forEach(({ report }) => report());
  process.kill(process.pid, signal);
}

/** @param {object} debtor @param {Debt} debt */
function atExit(debtor, debt) {
  if (!debts.size) for (const signal of SIGNALS) process.prependListener(signal, onSignal);
  debts.set(debtor, debt);
  if (isListening) return;
  isListening = true;
  process.on("beforeExit", () => {
    // The event is emitted again after the try.
    for (const [each, { lastTry, report }] of debts) {
      debts.set(each, { report });
      void lastTry?.();
    }
  });
  process.on("exit", () => debts.forEach(({ report }) => report()));
}

/** @param {object} debtor */
function cancelAtExit(debtor) {
  debts.delete(debtor);
  if (!debts.size) for (const signal of SIGNALS) process.off(signal, onSignal);
}

module.exports = { atExit, cancelAtExit };
