const { spawnSync } = require('node:child_process');
const { appendFileSync } = require('node:fs');
const { join } = require('node:path');

// Saves the inputs in an action's main step, and runs the script with them in its post step. They pass through the
// step's state because a post step in nested composite actions gets the wrong inputs (actions/runner#2030).
exports.runAfterJob = (script) => {
  const { env } = process;
  if (!env.STATE_cluster) {
    const cluster = { CLUSTER_NAME: env.INPUT_NAME, CLUSTER_SUDO: env.INPUT_SUDO };
    appendFileSync(env.GITHUB_STATE, `cluster=${JSON.stringify(cluster)}\n`);
    return;
  }
  const options = { env: { ...env, ...JSON.parse(env.STATE_cluster) }, stdio: 'inherit' };
  const { error, status } = spawnSync('bash', [join(__dirname, script)], options);
  if (error) throw error;
  process.exitCode = status ?? 1;
};
