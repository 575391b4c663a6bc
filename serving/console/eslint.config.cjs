const { configs } = require("@eslint/js");

const markup = ["innerHTML", "outerHTML", "insertAdjacentHTML"].map((property) => ({ property, message: "Use dom.js." }));

module.exports = [
  configs.recommended,
  { rules: { eqeqeq: "error", "no-var": "error", "prefer-const": "error", "no-restricted-properties": ["error", ...markup] } },
  // tsc knows the browser's globals.
  { files: ["web/*.js"], rules: { "no-undef": "off" } },
  { files: ["tests/*.cjs"], languageOptions: { globals: { process: "readonly", URL: "readonly" } } },
];
