// A string or an element of a value: how it is shown, and its bytes.

import { html } from "../dom.js";

/** @import { Child, Text } from "../types" */

/** A browser takes many seconds to lay out megabytes, so a long text has blocks of about this length, of which it skips the unseen. */
const BLOCK_LETTERS = 16_384;
/** The escapes of bytes that are no text, and the text between them. */
const PIECE = /\\x([0-9a-f]{2})|\\u\{([0-9a-f]+)\}|\\(.)|[^\\]+/g;
/** @type {Record<string, string | undefined>} */
const ESCAPES = { n: "\n", r: "\r", t: "\t", 0: "\0" };

/** @param {Text} text */
export function textOf(text) {
  return typeof text === "string" ? text : text.text + (text.is_cut ? "…" : "");
}

/**
 * @param {string} text
 * @returns {Child}
 */
export function code(text) {
  if (text.length <= 2 * BLOCK_LETTERS) return html("code", {}, text);
  const blocks = [];
  for (let start = 0; start < text.length; ) {
    const most = text.slice(start, start + BLOCK_LETTERS);
    const lines = most.slice(0, most.lastIndexOf("\n") + 1);
    // The two halves of a character stay together.
    const block = lines.length > BLOCK_LETTERS / 2 ? lines : most.replace(/[\ud800-\udbff]$/, "");
    blocks.push(html("span", { class: "block" }, block));
    start += block.length;
  }
  return html("code", {}, blocks);
}

/**
 * The bytes behind a text with escapes.
 * @param {string} escaped
 */
export function bytesOf(escaped) {
  const parts = Array.from(escaped.matchAll(PIECE), ([plain, byte, point, letter]) => {
    if (byte) return Uint8Array.of(parseInt(byte, 16));
    if (point) return String.fromCodePoint(parseInt(point, 16));
    return letter ? (ESCAPES[letter] ?? letter) : plain;
  });
  return new Blob(parts, { type: "application/octet-stream" });
}
