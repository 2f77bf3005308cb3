const assert = require('node:assert/strict');
const { test } = require('node:test');
require('./assets/search.js');

const { search, matches, excerpt } = globalThis.manualSearch;
const entries = [
  { url: 'design/backup.html', title: 'Restore a backup', parent: '', text: 'The order of a restore.' },
  { url: 'backup.html', title: 'Restore a backup', parent: '', text: 'Stop the service first.' },
  { url: 'access.html#names', title: 'Node addresses', parent: 'Access', text: 'Add --tls-san, or two --tls-san.' },
  { url: 'nodes.html#add', title: 'Add a node', parent: 'Nodes', text: 'See minik8s_node_avoided (a gauge).' },
  { url: 'cli.html#server--tls-san', title: '--tls-san', parent: 'minik8s server', text: 'Additional host name' },
];
const urls = (query) => search(entries, query).map((entry) => entry.url);

test('finds the definition of a flag before the pages that use it', () => {
  assert.deepEqual(urls('--tls-san'), ['cli.html#server--tls-san', 'access.html#names']);
  assert.deepEqual(urls('TLS-SAN'), urls('--tls-san'));
});

test('finds other forms of a word, and ranks tasks above design notes', () => {
  assert.deepEqual(urls('restoring backups'), ['backup.html', 'design/backup.html']);
});

test('ignores filler words, and ranks whole words above prefixes', () => {
  assert.deepEqual(urls('How do I add nodes?'), ['nodes.html#add', 'access.html#names']);
  assert.deepEqual(urls('addr'), ['access.html#names']);
});

test('needs every term, and takes punctuation literally', () => {
  assert.deepEqual(urls('backup node'), []);
  assert.deepEqual(urls('minik8s_node_avoided (a'), ['nodes.html#add']);
  assert.deepEqual(urls('.*'), []);
  assert.deepEqual(urls(' '), []);
});

test('cuts an excerpt around the match, between words', () => {
  const text = `${'before '.repeat(50)}quorum ${'after '.repeat(50)}`;
  assert.match(excerpt(text, 'quorum'), /^… (before )+quorum (after )+…$/);
  assert.equal(excerpt('a short text', 'text'), 'a short text');
  assert.deepEqual(matches('an export of ports', 'port'), [{ start: 13, end: 18 }]);
});
