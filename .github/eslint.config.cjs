// For the post steps of the action. `make lint` runs it with the web console's packages.
const js = require('../cmd/console/node_modules/@eslint/js');

module.exports = [
  js.configs.recommended,
  { languageOptions: { globals: { process: 'readonly', __dirname: 'readonly' } } },
];
