import js from "@eslint/js";
import globals from "globals";

// The status page shows the names of keys and clients, so it must never parse a string as markup.
const parsesMarkup = ["innerHTML", "outerHTML", "insertAdjacentHTML", "setHTMLUnsafe", "write"];

export default [
  js.configs.recommended,
  { files: ["clients/**/*.js", "tests/**/*.js", "tests/**/*.mjs"], languageOptions: { globals: globals.node } },
  {
    files: ["crates/http/page/**/*.js"],
    languageOptions: { globals: globals.browser },
    rules: { "no-restricted-properties": ["error", ...parsesMarkup.map((property) => ({ property }))] },
  },
];
