// Gives failed invalidations a last try before the process ends, and reports those that are lost.
"use strict";

/**
 * @typedef {object} Debt
 * @property {() => Promise<void>} [lastTry] It runs if the event loop has become empty. Nothing can be sent after `process.exit()`.
 * @property {() => void} report
 */

/** @type {Map<object, Debt>} */
const debts = new Map();
let isListening = false;

/** @param {object} debtor @param {Debt} debt */
function atExit(debtor, debt) {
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
const cancelAtExit = (debtor) => void debts.delete(debtor);

module.exports = { atExit, cancelAtExit };
